"""Regular expressions that mean the same on every supported Python."""

import ast
import re

from tests.house.project import nodes, python_files, shown

POSSESSIVE_GROUP = re.compile(r"\(\?:.*\)[*+?]\+", re.DOTALL)


def test_no_group_is_repeated_possessively():
    """Before 3.11.5 a failed last repetition still consumes text. An atomic group works."""
    found = [
        f"{shown(path)}:{node.lineno}"
        for path in python_files("discoagent")
        for node in nodes(path)
        if isinstance(node, ast.Constant) and POSSESSIVE_GROUP.search(str(node.value))
    ]

    assert found == []
