"""The messages of xDS version 3 as bytes. Comments name the fields of Envoy's API. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import islice
from typing import NamedTuple

from discoagent.doors.xds import limits
from discoagent.doors.xds.protobuf import (
    DecodeError,
    integer,
    message,
    read_fields,
    string,
    typed,
    wrapped,
)

_TYPES = "type.googleapis.com/envoy."
LISTENERS = f"{_TYPES}config.listener.v3.Listener"
CLUSTERS = f"{_TYPES}config.cluster.v3.Cluster"
ENDPOINTS = f"{_TYPES}config.endpoint.v3.ClusterLoadAssignment"
_MANAGER = f"{_TYPES}extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
_ROUTER = f"{_TYPES}extensions.filters.http.router.v3.Router"
_OPTIONS = "extensions.upstreams.http.v3.HttpProtocolOptions"

_VERSION, _NODE, _NAME, _TYPE_URL, _NONCE, _ERROR = range(1, 7)  # the fields of a DiscoveryRequest
_OTHER_FIELDS_MAX = 100  # beside the names; millions of tiny ones would take seconds to read
_UNLIMITED = 2**31 - 1

Address = tuple[str, int]
"""An IP address in its one spelling, and a port."""

_ROUTER_FILTER = message(5, string(1, "router"), typed(4, _ROUTER))  # http_filters
_CLUSTER_SETTINGS = (
    integer(2, 3)  # The type is EDS. Round robin is the default policy.
    + message(3, message(1, message(3), integer(6, 2)))  # eds_cluster_config: by ADS, version 3
    # circuit_breakers: connections, pending requests, requests (1,024 by default) and retries (3)
    + message(10, message(1, *(wrapped(it, _UNLIMITED) for it in (2, 3, 4, 5))))
    # typed_extension_protocol_options: use_downstream_protocol_config, with HTTP/1.1 and HTTP/2
    + message(
        36,
        string(1, f"envoy.{_OPTIONS}"),
        typed(2, _TYPES + _OPTIONS, message(4, message(1), message(2))),
    )
)
_DEFAULT_DETECTORS_OFF = (
    wrapped(5, 0)  # enforcing_consecutive_5xx
    + wrapped(6, 0)  # enforcing_success_rate
)
# grpc-js ignores an update that only adds outlier_detection, so every cluster has that field.
_NO_EJECTION = message(19, _DEFAULT_DETECTORS_OFF)
# The bounds are narrow because gRPC counts every error as a failure, also NOT_FOUND.
_OUTLIER_DETECTION = message(
    19,
    wrapped(2, 1),  # interval
    wrapped(3, 10),  # base_ejection_time
    wrapped(4, 20),  # max_ejection_percent
    _DEFAULT_DETECTORS_OFF,
    wrapped(16, 90),  # failure_percentage_threshold
    wrapped(17, 100),  # enforcing_failure_percentage
    wrapped(19, 2),  # failure_percentage_minimum_hosts
    wrapped(20, 1),  # failure_percentage_request_volume: a hung instance ends few calls
    wrapped(21, 30),  # max_ejection_time
    wrapped(25, 1),  # always_eject_one_host
)


class Request(NamedTuple):
    """A DiscoveryRequest. `error` is the client's message in a NACK, and None otherwise."""

    type_url: str
    names: frozenset[str]
    version: str = ""
    nonce: str = ""
    error: str | None = None
    user_agent: str = ""  # clients may send it only in the first request of a stream


def read_request(data: bytes) -> Request:
    """Decode and validate a DiscoveryRequest. Raises StreamError."""
    try:
        return _read_request(data)
    except DecodeError as error:
        raise limits.invalid(f"the request is not Protobuf: {error}") from None
    except UnicodeDecodeError:
        raise limits.invalid("a name or another string of the request is not UTF-8") from None


def _read_request(data: bytes) -> Request:
    fields = list(islice(read_fields(data), limits.NAMES_MAX + _OTHER_FIELDS_MAX + 1))
    names = [value.decode() for field, value in fields if field == _NAME and value is not None]
    if len(names) > limits.NAMES_MAX:
        raise limits.invalid(f"the request has more than {limits.NAMES_MAX} names")
    if len(fields) - len(names) > _OTHER_FIELDS_MAX:
        raise limits.invalid(f"the request has more than {_OTHER_FIELDS_MAX} fields beside names")
    if max(map(len, names), default=0) > limits.NAME_CHARACTERS_MAX:
        raise limits.invalid(f"a name has more than {limits.NAME_CHARACTERS_MAX} characters")
    last = {field: value for field, value in fields if value is not None}
    type_url, version, nonce = (last.get(it, b"").decode() for it in (_TYPE_URL, _VERSION, _NONCE))
    error = _text_field(last[_ERROR], 2) if _ERROR in last else None  # google.rpc.Status.message
    user_agent = _text_field(last.get(_NODE, b""), 6)  # user_agent_name
    return Request(type_url, frozenset(names), version, nonce, error, user_agent)


def _text_field(data: bytes, field: int) -> str:
    """Return a string of a nested message. A client may have cut it within a character."""
    fields = dict(islice(read_fields(data), _OTHER_FIELDS_MAX))
    return (fields.get(field) or b"").decode(errors="replace")


def response(
    type_url: str, resources: Iterable[bytes], version: str, nonce: str
) -> Iterator[bytes]:
    """Encode a DiscoveryResponse in parts, one for each resource."""
    yield string(1, version)
    yield from (typed(2, type_url, it) for it in resources)
    yield string(4, type_url) + string(5, nonce)


def listener(name: str) -> bytes:
    """Encode a Listener for gRPC, whose one route leads to the cluster of the same name."""
    route = message(3, message(1, string(1, "")), message(2, string(1, name)))  # any prefix
    virtual_host = message(2, string(1, "all"), string(2, "*"), route)  # any domain
    route_config = message(4, string(1, name), virtual_host)
    return string(1, name) + message(19, typed(1, _MANAGER, route_config, _ROUTER_FILTER))


def cluster(name: str, *, eject: bool) -> bytes:
    """Encode a Cluster, whose endpoints have the same name."""
    return string(1, name) + _CLUSTER_SETTINGS + (_OUTLIER_DETECTION if eject else _NO_EJECTION)


def load_assignment(name: str, encoded_localities: bytes) -> bytes:
    """Encode a ClusterLoadAssignment."""
    return string(1, name) + encoded_localities


def localities(weights: Mapping[Address, int], hostnames: Mapping[Address, str]) -> bytes:
    """Encode the endpoints of a ClusterLoadAssignment, in an order that depends only on them.

    gRPC weighs only localities, and Envoy by default only endpoints. So endpoints of equal weight
    form a locality, whose weight is their sum.
    """
    by_weight: defaultdict[int, list[bytes]] = defaultdict(list)
    for (host, port), weight in weights.items():
        by_weight[weight].append(_endpoint(host, port, weight, hostnames.get((host, port))))
    return b"".join(
        message(
            2,
            message(1, string(3, f"weight-{weight}")),  # locality.sub_zone
            *sorted(encoded),
            wrapped(3, weight * len(encoded)),  # load_balancing_weight
        )
        for weight, encoded in sorted(by_weight.items())
    )


@lru_cache(maxsize=20_000)  # after a change, the other endpoints of its service are encoded again
def _endpoint(host: str, port: int, weight: int, hostname: str | None) -> bytes:
    """Encode an LbEndpoint. It is always HEALTHY, because gRPC drops a DEGRADED one."""
    socket_address = message(1, string(2, host), integer(3, port))
    endpoint = message(1, message(1, socket_address), string(3, hostname) if hostname else b"")
    return message(2, endpoint, integer(2, 1), wrapped(4, weight))
