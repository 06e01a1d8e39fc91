"""The functions of a source file, and which of them differ from `HEAD`."""

import ast
import subprocess
from collections import defaultdict


def functions(tree):
    """Return the definitions of each function and method. A nested one is part of its parent."""
    found = defaultdict(list)

    def visit(node, prefix):
        for child in ast.iter_child_nodes(node):
            if isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef):
                found[prefix + child.name].append(child)
            else:
                visit(child, f"{prefix}{child.name}." if type(child) is ast.ClassDef else prefix)

    visit(tree, "")
    return found


def changed_functions(root, file):
    """Return the names of the changed functions; none if anything else changed beside imports."""
    argv = ["git", "show", f"HEAD:./{file}"]
    try:
        before = subprocess.run(argv, cwd=root, capture_output=True, check=True).stdout
        old, new = _parts(before), _parts((root / file).read_bytes())
    except OSError, SyntaxError, subprocess.CalledProcessError:  # a new, deleted or broken file
        return set()
    names = {it for it in old | new if old.get(it) != new.get(it)}
    return set() if None in names else names


def _parts(source):
    """Return the code of each function, and for None all other code."""
    tree = ast.parse(source)
    parts = {name: list(map(ast.dump, it)) for name, it in functions(tree).items()}
    apart = ast.FunctionDef | ast.AsyncFunctionDef | ast.Import | ast.ImportFrom
    for node in ast.walk(tree):
        if isinstance(node, ast.Module | ast.ClassDef):
            node.body = [it for it in node.body if not isinstance(it, apart)]
    return parts | {None: ast.dump(tree)}
