"""Key rings: agents that merge them agree, in whatever order they arrive."""

from functools import reduce

from hypothesis import given
from hypothesis import strategies as st

from discoagent.core.digest import fingerprint
from discoagent.core.messages import EMPTY_RING, KeyRing

SECRETS = [bytes([number]) * 32 for number in range(4)]
PRINTS = [fingerprint(secret) for secret in SECRETS]
rings = st.builds(
    KeyRing,
    st.integers(0, 3),
    st.sampled_from(["", *PRINTS]),
    st.frozensets(st.sampled_from(SECRETS)),
    st.frozensets(st.sampled_from(PRINTS)),
)


@given(st.lists(rings, max_size=5), st.randoms())
def test_any_order_gives_the_same_ring(given_rings: list[KeyRing], random: object) -> None:
    """Also if some arrive twice."""
    first = reduce(KeyRing.merged, given_rings, EMPTY_RING)
    again = [*given_rings, *given_rings]
    random.shuffle(again)  # type: ignore[attr-defined]
    assert reduce(KeyRing.merged, again, EMPTY_RING) == first
    assert first.digest == reduce(KeyRing.merged, again, EMPTY_RING).digest


def test_a_key_from_installation_to_removal() -> None:
    """The removed key does not return with the ring of a node that was away."""
    old, new = PRINTS[:2]
    installed = KeyRing(keys=frozenset(SECRETS[:2]))
    used = installed.using(new, 7)
    assert used.merged(installed) == used

    removed = used.merged(KeyRing(removed=frozenset([old])))
    assert removed.keys == {SECRETS[1]}
    assert installed.merged(removed) == removed.merged(installed) == removed
    assert str(SECRETS[1]) not in repr(removed)


def test_too_many_keys() -> None:
    """The ring stays as it is."""
    many = KeyRing(keys=frozenset(bytes([number]) * 32 for number in range(9)))

    assert EMPTY_RING.merged(many) == EMPTY_RING
