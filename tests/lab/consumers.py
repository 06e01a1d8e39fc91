"""The doors and a template on a booted host, and what they say of the service `api`."""

import json
from http.client import HTTPConnection

import dns.message
import dns.query

from discoagent.doors.xds.messages import ENDPOINTS
from tests.doors.xds.ads import Ads
from tests.lab.documented import Documented
from tests.lab.netlab import NetLab
from tests.lab.waiting import DEADLINE

UNITS = "discoagent-http discoagent-dns discoagent-xds discoagent-render@api"
PORT = 8080
TEMPLATE = """{{ service("api") | length }} api, {{ service("mark", all=true) | length }} marks\n"""
SET_UP = f"""
mkdir -p /etc/discoagent/render; cd /etc/discoagent/render
printf '{TEMPLATE}' > api.j2
printf 'OUT=/run/api\\nEXEC=cat /run/api >> /run/reloads\\n' > api.env
touch /run/reloads
discoctl install-units --door http --door dns --door xds
systemctl enable --now {UNITS}
"""


def reloads(host: Documented) -> list[str]:
    """Return the rendered file as each run of the template's command found it."""
    return host.path("/run/reloads").read_text().splitlines()


def runs(host: Documented) -> set[str]:
    """Return the ids of the units' present runs."""
    return {host.property("InvocationID", it) for it in UNITS.split()}


def answers(lab: NetLab, number: int) -> dict[str, list[str]]:
    """Return the endpoints of `api` by each door of a host."""
    with lab.thread_in(number) as inside:
        return inside.submit(lambda: {"http": _http(), "dns": _dns(), "xds": _xds()}).result()


def _http() -> list[str]:
    connection = HTTPConnection("127.0.0.1", 8500, timeout=DEADLINE)
    connection.request("GET", "/v1/instances?service=api", headers={"Connection": "close"})
    with connection.getresponse() as response:
        return [f"{it['address']}:{it['port']}" for it in json.load(response)]


def _dns() -> list[str]:
    query = dns.message.make_query("api.service.disco.internal", "A")
    response = dns.query.udp(query, "127.0.0.1", DEADLINE, 8600)
    return [f"{address}:{PORT}" for records in response.answer for address in records]


def _xds() -> list[str]:
    with Ads("127.0.0.1:8502") as ads:
        return list(ads.ask(ENDPOINTS, "api").endpoints("api"))
