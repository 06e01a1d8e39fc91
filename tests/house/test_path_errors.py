"""Code that decides about state, keys, settings or a user's output mistakes no error for absence.

Python's own tests of a path return False after any error. `discoagent/paths.py` replaces them.
"""

import ast

from tests.house.project import PACKAGE, nodes, python_files

HIDE_ERRORS = {"exists", "lexists", "is_file", "isfile", "is_dir", "isdir", "is_symlink", "islink"}
DECIDING = (
    *("store/", "config/", "durable.py", "system/output_files.py", "system/toml_files.py"),
    *(f"agent/{it}/" for it in ("broadcast", "keys", "recovery", "registry", "stored")),
    "cli/commands/render/",
    *(f"cli/commands/install/{it}.py" for it in ("init", "steps", "units")),
)
EXCUSE = "# only for a message"


def uses_that_hide_errors(path):
    lines = path.read_text(encoding="utf-8").splitlines()
    for node in nodes(path):
        if isinstance(node, ast.Attribute) and node.attr in HIDE_ERRORS:
            is_ours = getattr(node.value, "id", None) == "paths"
            if not is_ours and not lines[node.lineno - 1].endswith(EXCUSE):
                yield f"{path.relative_to(PACKAGE)}:{node.lineno}"


def test_no_decision_rests_on_a_test_that_hides_errors():
    names = {str(it.relative_to(PACKAGE)): it for it in python_files("discoagent")}
    for start in DECIDING:
        files = [path for name, path in names.items() if name.startswith(start)]

        assert files, f"{start} has moved"
        assert [it for path in files for it in uses_that_hide_errors(path)] == []
