"""The weights that Envoy and gRPC get, by REST and by xDS. Pure."""

from collections.abc import Hashable, Iterable

SUM_MAX = 2**31 - 1  # a client refuses a list whose sum has more than 32 bits


def endpoint_weights[K: Hashable](srv_weights: Iterable[tuple[K, int]]) -> dict[K, int]:
    """Return the endpoints that get calls, each once with its greatest weight.

    These clients accept no weight below 1. So endpoints with 0 are left out, unless all have it.
    """
    greatest: dict[K, int] = {}
    for endpoint, weight in srv_weights:
        if weight > greatest.get(endpoint, -1):
            greatest[endpoint] = weight
    total = sum(greatest.values())
    if not total:
        return dict.fromkeys(greatest, 1)
    divisor = total // (SUM_MAX - len(greatest)) + 1
    return {it: weight // divisor or 1 for it, weight in greatest.items() if weight}
