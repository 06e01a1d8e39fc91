"""The operations of the OpenAPI document, which tests/doors/http/test_openapi.py verifies."""

import re
from typing import NamedTuple

from tests.tools.openapi.components import BOOLEAN, INTEGER, STRING, array, ref

JSON, STREAM = "application/json", "text/event-stream"
EVENTS = [ref("event"), ref("message")]  # OpenAPI 3.1 cannot name the schema of a stream's items
STALE = {"description": "The age of the data in ms, if it may be outdated.", "schema": INTEGER}
REFUSED = (
    "The access rules or the agent's policy refuse the request. Broadcasts and presence need a "
    "token, or a user whom the agent's socket admits; others get the kind `permission`."
)
ERRORS = {
    "400": ("Invalid", "A parameter or the body is invalid. Nothing was changed."),
    "403": ("Refused", REFUSED),
    "404": ("NotFound", "There is no such instance, service, check or node."),
    "409": ("Conflict", "The agent reports a conflict with another registration."),
    "413": ("TooLarge", "The body is too large."),
    "500": ("Internal", "An internal error."),
    "503": ("Unavailable", "The agent or a datacenter is unreachable, or a limit is reached."),
    "504": ("Timeout", "The agent did not answer in time."),
}
IN_PATH = {
    "service": (STRING, "The name of the service."),
    "id": (STRING, "The id of the instance; in a query, `ID@NODE` names one of another node."),
    "node": (STRING, "The name of the node."),
    "check": (STRING, "The id of the check."),
    "word": (STRING | {"enum": ["pass", "warn", "fail"]}, "The result."),
}
IN_QUERY = {  # `*`: it may be repeated; `+`: it is also required
    "service": (STRING, "Only the present and former instances of this service."),
    "service*": (array(STRING), "Only these services."),
    "tag*": (array(STRING), "Only instances with all these tags."),
    "node": (STRING, "Only instances on this node."),
    "filter": (STRING, 'Only instances that match this expression, such as `meta.zone == "a"`.'),
    "all": (BOOLEAN, "Include instances that are not usable."),
    "at": (STRING, "Answer as of a past time: RFC 3339, or relative such as `-10m`."),
    "prefer*": (array(STRING), "`KEY=VALUE`: instances with this meta or node label come first."),
    "key": (STRING, "Order the instances by consistent hashing of this key."),
    "dc": (STRING, "Ask this datacenter."),
    "failover": (BOOLEAN, "Ask other datacenters if no local instance matches."),
    "id": (STRING, "Only the events of this instance."),
    "since": (STRING, "Only the events of this last period, such as `1h`."),
    "limit": ({"type": "integer", "minimum": 1}, "Only so many of the last events."),
    "topic": (STRING, "List the keys of this topic instead of all topics."),
    "presence:key": (STRING, "Return only this key of the topic."),
    "topic+": (array(STRING), "The topics to listen to."),
    "from": (STRING, "Resume after this event id. The header `Last-Event-ID` takes precedence."),
    "note": (STRING, "The output of the check."),
    "expect*": (array(STRING), "Report these services even if they have no instance."),
}


class Route(NamedTuple):
    """`query` has keys of IN_QUERY, and `body` the name of a schema."""

    request: str
    name: str
    summary: str
    answers: dict
    query: str = ""
    body: str = ""

    def operation(self):
        """Return the route's Operation Object."""
        in_path = re.findall(r"{(\w+)}", self.request)
        applies = {
            "404": in_path or self.name == "history",
            "409": self.name == "register",
            "413": self.body,
        }
        errors = {
            status: {"$ref": f"#/components/responses/{name}"}
            for status, (name, _) in ERRORS.items()
            if applies.get(status, True)
        }
        parameters = [_parameter(it, "path", *IN_PATH[it]) for it in in_path]
        parameters += [_parameter(it, "query", *IN_QUERY[it]) for it in self.query.split()]
        found = {"operationId": self.name, "summary": self.summary, "parameters": parameters}
        if self.body:
            found["requestBody"] = {"required": True, "content": {JSON: {"schema": ref(self.body)}}}
        return found | {"responses": self.answers | errors}


def error_responses():
    """Return the Response Object of each error by its name."""
    content = {JSON: {"schema": ref("error")}}
    return {name: {"description": text, "content": content} for name, text in ERRORS.values()}


def _parameter(key, place, schema, description):
    name = key.rpartition(":")[2].rstrip("*+")  # a prefix tells two meanings of a name apart
    found = {"name": name, "in": place, "description": description, "schema": schema}
    return found | {"required": place == "path" or key.endswith("+")}


def _ok(schema, media_type=JSON, description="Success."):
    headers = {"X-Disco-Stale-Ms": {"$ref": "#/components/headers/Stale"}}
    content = {media_type: {"schema": schema}}
    return {"200": {"description": description, "headers": headers, "content": content}}


def _many(name):
    return _ok(array(ref(name)))


def _stream(schema):
    return _ok(STRING, STREAM, f"Server-Sent Events. Each `data` is JSON with the schema {schema}.")


def _empty(status, description):
    return {str(status): {"description": description}}


ONE = "/v1/instances/{service}/{id}"
CHECK = f"{ONE}/checks/{{check}}"
INSTANCE, METRICS = _ok(ref("instance")), _ok(STRING, "text/plain")
TO_DASHBOARD = _empty(302, "A redirect to `/ui`.")
ROUTES = (
    Route(
        "GET /v1/instances",
        "listInstances",
        "List the usable instances",
        _many("instance"),
        "service* tag* node filter all at dc failover",
    ),
    Route(f"GET {ONE}", "getInstance", "Get one instance", INSTANCE, "dc"),
    Route(f"PUT {ONE}", "register", "Register an instance", INSTANCE, body="registration"),
    Route(f"DELETE {ONE}", "deregister", "Deregister an instance", INSTANCE),
    Route(f"PUT {ONE}/renew", "renew", "Renew a lease", INSTANCE),
    Route(f"PUT {CHECK}", "addCheck", "Add or replace a check", INSTANCE, body="new-check"),
    Route(f"DELETE {CHECK}", "removeCheck", "Remove a check", INSTANCE),
    Route(f"PUT {CHECK}/{{word}}", "reportCheck", "Report to a TTL check", INSTANCE, "note"),
    Route(
        "GET /v1/resolve/{service}",
        "resolve",
        "List the instances to connect to, the best first",
        _many("instance"),
        "tag* prefer* key dc failover",
    ),
    Route("GET /v1/services", "listServices", "List the services", _many("service"), "dc"),
    Route("GET /v1/members", "listMembers", "List the nodes", _many("member")),
    Route("GET /v1/datacenters", "listDatacenters", "List the datacenters", _many("datacenter")),
    Route("GET /v1/status", "getStatus", "Get the agent's status", _ok(ref("status"))),
    Route("GET /v1/traffic", "listTraffic", "List the traffic rules", _ok(ref("traffic"))),
    Route(
        "GET /v1/history",
        "history",
        "List past events",
        _many("recorded"),
        "id since limit service",
    ),
    Route("GET /v1/why/{node}", "whyNode", "Explain a node's state", _ok(ref("why"))),
    Route("GET /v1/why/{service}/{id}", "whyInstance", "Explain an instance", _many("recorded")),
    Route("GET /v1/watch", "watch", "Follow changes", _stream("Event"), "service* filter from dc"),
    Route(
        "GET /v1/presence",
        "presence",
        "List the topics, or the keys of one topic",
        _ok({"oneOf": [array(ref("topic")), ref("presence")]}),
        "topic presence:key dc",
    ),
    Route(
        "GET /v1/socket/websocket",
        "presenceSocket",
        "Open a WebSocket for presence",
        _empty(101, "A WebSocket with version 2.0.0 of Phoenix's channel protocol."),
    ),
    Route(
        "POST /v1/broadcast",
        "broadcast",
        "Send a message",
        _empty(204, "The agent has the message."),
        body="broadcast",
    ),
    Route("GET /v1/listen", "listen", "Receive messages", _stream("Message"), "topic+"),
    Route(
        "GET /v1/sd/prometheus",
        "prometheusTargets",
        "List scrape targets",
        _many("scrape-target"),
        "service* tag*",
    ),
    Route(
        "POST /v3/discovery:endpoints",
        "envoyEndpoints",
        "List endpoints for Envoy (EDS over REST)",
        _ok(ref("discovery-response")) | _empty(304, "Nothing has changed since `version_info`."),
        body="discovery-request",
    ),
    Route("GET /metrics", "metrics", "Get the metrics of this host", METRICS),
    Route("GET /metrics/cluster", "clusterMetrics", "Get cluster metrics", METRICS, "expect*"),
    Route("GET /ui", "dashboard", "Get the dashboard", _ok(STRING, "text/html")),
    Route("GET /ui/", "dashboardDirectory", "Go to the dashboard", TO_DASHBOARD),
    Route("GET /", "home", "Go to the dashboard", TO_DASHBOARD),
)
