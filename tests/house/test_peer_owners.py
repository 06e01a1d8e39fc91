"""Each field of a peer is assigned in one module."""

import ast
from collections import defaultdict
from dataclasses import fields

from discoagent.core.peer import DigestComparison, Liveness, Peer, PortEvidence
from tests.house.project import python_files, tree

OWNERS = {
    Peer: "membership",
    Liveness: "peer.Liveness",
    PortEvidence: "dialler",
    DigestComparison: "anti_entropy",
}
OTHER_OWNERS = {
    "public_key": "identity",
    "is_key_outdated": "identity",
    "clock_at_heartbeat": "dispatch",
    "chain_hash_mismatches": "dispatch",
    "probed_at": "prober",
}
OWNER_OF = {it.name: owner for record, owner in OWNERS.items() for it in fields(record)}
OWNER_OF |= OTHER_OWNERS


def assignments(node, within=()):
    """Yield each assigned attribute, with the names of the classes and functions around it."""
    if isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load):
        yield node, within
    if isinstance(node, ast.ClassDef | ast.FunctionDef):
        within = (*within, node.name)
    for child in ast.iter_child_nodes(node):
        yield from assignments(child, within)


def writer(path, target, within):
    """Return who assigns a peer's field here; None if the attribute is another object's."""
    receiver = ast.unparse(target.value)
    if path.parent.name != "core":  # only the simulator can reach a peer
        return f"sim.{path.stem}" if "peer" in receiver else None
    if path.stem == "peer":
        return None if within == ("Peer", "begin_incarnation") else f"peer.{within[0]}"
    return None if receiver == "self" or receiver.endswith("members") else path.stem


def test_field_names_are_unique():
    assert len(OWNER_OF) == sum(len(fields(record)) for record in OWNERS)


def test_only_its_owner_assigns_a_field():
    writers = defaultdict(set)
    for path in python_files("discoagent/core", "discoagent/sim"):
        for target, within in assignments(tree(path)):
            if target.attr in OWNER_OF and (name := writer(path, target, within)):
                writers[target.attr].add(name)

    set_once = {"replica", "node", "liveness", "port", "digests"}  # for a peer, or an incarnation
    assert writers == {name: {owner} for name, owner in OWNER_OF.items() if name not in set_once}
