"""Reports the streams that the xDS door refuses, and what its clients refuse or do not get."""

from discoagent.doors.xds.limits import StreamError
from discoagent.system.troubles import UNTIL_ENDED, Troubles

_SEE_MANUAL = "see `discoctl manual 'grpc#while-the-agent-knows-too-little'`"

_streams = Troubles("streams")
_connections = Troubles("connections")
_responses = Troubles("responses")
_agent = Troubles("agent", lasts=UNTIL_ENDED)


def refused_stream(host: str, error: StreamError) -> None:
    """Report a stream that ends with an error."""
    _streams.report((host, error.text), f"refused a stream of {host}: {error.text}", error.remedy)


def closed_connection(host: str, cause: str, remedy: str) -> None:
    """Report a connection that the door has closed."""
    _connections.report((host, cause), f"closed a connection of {host}: {cause}", remedy)


def refused_response(host: str, type_url: str, message: str) -> None:
    """Report a NACK."""
    kind = type_url.rpartition(".")[2][:40]
    text = f"a client at {host} has refused a response of the type {kind}: {message}"
    _responses.report((host, kind), text, "it goes on with what it had before")


def retained(instances: int) -> None:
    """Report the number of instances that stay although the agent has lost them."""
    if instances:
        text = (
            "the agent has lacked its peers, so for names without another endpoint, "
            f"clients keep instances of other nodes: {instances}"
        )
        _agent.report(None, text, _SEE_MANUAL)
    else:
        _agent.end(None, "clients follow the agent again")


def withheld(names: set[str]) -> None:
    """Report the names whose clients keep the endpoints that an earlier door has sent."""
    if names:
        listed = ", ".join(sorted(names)[:10]) + (" and more" if len(names) > 10 else "")
        text = (
            f"until the agent knows its peers, reconnected clients keep the endpoints of {listed}"
        )
        _agent.report("withheld", text, _SEE_MANUAL)
    else:
        _agent.end("withheld")
