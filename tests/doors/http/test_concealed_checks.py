"""The agent gives the HTTP door whole checks, which its clients must not all see."""

import pytest

from tests.agent.users import STRANGER, as_user
from tests.doors.door import Host, HttpDoor

pytestmark = pytest.mark.thorough

CHECK = "http://127.0.0.1:1/health?token=s3cret"


def test_a_registration_with_a_query_does_not_wait_for_the_time_limit(host: Host) -> None:
    """The door waits until its list has the agent's answer, which differs in the query."""
    with HttpDoor(host.agent.socket, module="tests.doors.http.patient_registrar") as door:
        made = door.ask("/v1/instances/quick/quick", "PUT", {"ttl": "1h", "checks": [CHECK]}).json

        assert made["checks"][0]["target"].endswith("/health?...")
        assert door.ask("/v1/instances?service=quick&all").json == [made]
        assert door.ask("/v1/instances/quick/quick").json["checks"][0]["target"] == CHECK
        assert door.ask("/v1/instances/quick/quick", "DELETE").status == 200


@pytest.mark.root
def test_another_user_gets_no_query(host: Host) -> None:
    path = "/v1/instances/guarded/guarded"
    assert host.door.ask(path, "PUT", {"ttl": "1h", "checks": [CHECK]}).status == 200

    (check,) = as_user(STRANGER, lambda: host.door.ask(path).json["checks"])

    assert check["target"].endswith("/health?...")
    assert host.door.ask(path, "DELETE").status == 200
