"""The state of an instance, read from the first bytes of its packed body."""

from typing import get_args

import msgpack

from discoagent.model.instance import InstanceState, packed_state


def test_each_state_is_read_from_a_body_of_any_length():
    for state in get_args(InstanceState):
        for fields in (10, 12, 15, 16):  # from 16 on, the header of the array is longer
            assert packed_state(msgpack.packb([state, *["x"] * (fields - 1)])) == state


def test_a_string_with_a_longer_header_than_it_needs():
    assert packed_state(b"\x91\xd9\x05maint") == "maint"
