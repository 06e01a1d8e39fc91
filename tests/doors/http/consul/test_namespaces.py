"""Namespaces and partitions of Consul Enterprise: their services would replace each other."""

import json

import pytest

from discoagent.consul import files

pytestmark = pytest.mark.thorough

REGISTER = "/v1/agent/service/register"
CART = {"Name": "cart", "Port": 80}
CHECK = {"Name": "beat", "TTL": "1h"}


def requests(value):
    """Yield the field, path, body and headers of each way to name a namespace or partition."""
    for parameter, field in {"ns": "Namespace", "partition": "Partition"}.items():
        for path, body in {REGISTER: CART, "/v1/health/service/cart": None}.items():
            yield parameter, f"{path}?{parameter}={value}", body, {}
            yield parameter, f"{path}?{parameter}=default&{parameter}={value}", body, {}
            yield f"X-Consul-{field}", path, body, {f"X-Consul-{field}": value}
        yield field, REGISTER, CART | {field: value}, {}
        yield field, REGISTER, CART | {"Check": CHECK | {field.lower(): value}}, {}
        yield field, "/v1/agent/check/register", CHECK | {"ServiceID": "cart", field: value}, {}


@pytest.mark.parametrize("value", ["", "default", "*"])
def test_the_default_one_is_accepted(host, value):
    for _, path, body, headers in requests(value):
        answer = host.door.ask(path, "PUT" if body else "GET", body, **headers)
        assert answer.status == 200, (path, body, headers, answer.body)


def test_a_named_one_is_refused_and_changes_nothing(host):
    assert host.door.ask(REGISTER, "PUT", CART | {"Port": 1}).status == 200
    before = host.disco.list("cart", all=True)

    for field, path, body, headers in requests("staging"):
        answer = host.door.ask(path, "PUT" if body else "GET", body, **headers)
        assert (answer.status, answer.body.decode().partition(":")[0]) == (400, field), path
    assert host.door.ask("/v1/agent/service/deregister/cart?ns=staging", "PUT").status == 400

    assert host.disco.list("cart", all=True) == before


@pytest.mark.quick
@pytest.mark.parametrize("key", ["namespace", "partition"])
def test_a_file_with_a_named_one_is_refused(key):
    def texts(value):
        scope = {key: value}
        tops = [{"service": CART | scope}, {"check": CHECK | scope}, {"service": CART} | scope]
        return [*map(json.dumps, tops), f'service {{ name = "cart"\n{key} = "{value}" }}']

    for text in texts("default"):
        assert len(files.read(text, is_hcl=True)[0]) == 1
    for text in texts("staging"):
        with pytest.raises(files.DefinitionError, match=f"{key.title()}: must be `default`"):
            files.read(text, is_hcl=True)
