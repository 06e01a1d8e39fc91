"""The project's files as the house tests read them: parsed once, with every import at any depth."""

import ast
import functools
from collections.abc import Iterable, Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = ROOT / "discoagent"


def python_files(*folders: str) -> list[Path]:
    """Return every Python file of these folders of the project, sorted."""
    return sorted(
        path
        for folder in folders
        for path in (ROOT / folder).rglob("*.py")
        if "__pycache__" not in path.parts
    )


def shown(path: Path) -> str:
    """Return a file's path within the project."""
    return str(path.relative_to(ROOT))


@functools.cache
def tree(path: Path) -> ast.Module:
    """Return the file's syntax tree."""
    return ast.parse(path.read_text(encoding="utf-8"), filename=str(path))


def module_name(path: Path) -> str:
    """Return the dotted name under which a file of the project is imported."""
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


@functools.cache
def nodes(path: Path) -> list[ast.AST]:
    """Return all nodes of the file's syntax tree."""
    return list(ast.walk(tree(path)))


@functools.cache
def imports(path: Path) -> frozenset[str]:
    """Return the dotted name of everything imported anywhere in the file, in functions too.

    `from a.b import c` gives `a.b.c` if that is a module of the project, else `a.b`; of
    `import_module` it is what stands there as text.
    """
    return frozenset(imported(nodes(path), path))


def imported(some: Iterable[ast.AST], path: Path) -> Iterator[str]:
    """Yield what some nodes of a file import, as `imports` does."""
    for node in some:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}:{node.lineno}: a relative import"
            assert node.module is not None
            for alias in node.names:
                inner = f"{node.module}.{alias.name}"
                yield inner if _is_module(inner) else node.module
        elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith("import_module"):
            begin = (
                node.args[0].values[0] if isinstance(node.args[0], ast.JoinedStr) else node.args[0]
            )
            if isinstance(begin, ast.Constant):
                yield str(begin.value).rstrip(".")


def _is_module(name: str) -> bool:
    path = ROOT.joinpath(*name.split("."))
    return path.with_suffix(".py").is_file() or path.joinpath("__init__.py").is_file()
