"""A started program imports none of our modules for the first time: its files may have changed.

An import within a function is harmless if the program has already loaded that module.
"""

import ast
import functools
import re
import subprocess
import sys
from modulefinder import ModuleFinder

import pytest

from discoagent.config.settings import DOORS
from tests.house.project import ROOT, imported, module_name, python_files, tree

PATHS = {module_name(it).removeprefix("discoagent."): it for it in python_files("discoagent")}
LIBRARY = "client.library"
# What these functions import before their program serves or waits.
AT_START = {
    "agent.command:run": "agent.supervisor",
    "doors.command:_run": "doors.program",
    "doors.containers.__main__:_run": "doors.containers.server",
    "doors.http.server:_load_files": "doors.http.certificate",
    "doors.http.server:_serving_tls": "doors.http.tls_listener",
    "cli.commands.broadcast.command:listen": "cli.commands.watch",
    "cli.commands.broadcast.command:_run": "cli.commands.broadcast.handler cli.commands.watch",
    "cli.commands.export:_follow": "cli.commands.watch",
    "cli.commands.find:_wait_for_instance": "cli.commands.watch",
    "cli.commands.register:read_check": "api.check_notation",
    "cli.commands.register:_register_now_or_later": "cli.absent_agent",
    "cli.commands.register:run": "cli.child",
    "cli.commands.render.command:render": "cli.absent_agent cli.commands.render.remote_services "
    "cli.commands.render.rendering cli.commands.render.template",
}
# What only a program imports that ends at once.
QUICK = {
    "agent.command:main": "agent.check_config",
    "doors.command:command": "doors.check_config",
    "cli.app:main": "cli.completion",
    "cli.command:completes": "cli.completion",
    "cli.commands.broadcast.command:broadcast": "cli.commands.broadcast.payload",
    "cli.commands.export:_page": "doors.page",
}


def ours(nodes, path):
    names = (it for it in imported(nodes, path) if it.startswith("discoagent."))
    return {it.removeprefix("discoagent.") for it in names}


@functools.cache
def imports_of(module):
    """Return the modules that a file imports at its top, and each function with its own."""
    path, early, late = PATHS[module], set(), []
    pending = list(tree(path).body)
    while pending:
        match node := pending.pop():
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                late += [(f"{module}:{node.name}", it) for it in ours(ast.walk(node), path)]
            case ast.If(test=ast.Name("TYPE_CHECKING")):
                pending += node.orelse
            case ast.Import() | ast.ImportFrom():
                early |= ours([node], path)
            case ast.stmt() | ast.ExceptHandler():
                pending += ast.iter_child_nodes(node)
    if "client" in early:  # one of its public names
        early.add(LIBRARY)
    return early, late


def loaded_by(modules):
    loaded, pending = set(), list(modules)
    while pending:
        if (module := pending.pop()) and module not in loaded:
            loaded.add(module)
            pending += [*imports_of(module)[0], module.rpartition(".")[0]]
    return loaded


def late_imports(roots, earlier=frozenset()):
    """Yield each function of a program that may import a module for the first time."""
    loaded = loaded_by(roots) | earlier
    for module in loaded - earlier:
        for function, target in imports_of(module)[1]:
            if target in AT_START.get(function, "").split():
                yield from late_imports([target], loaded)
            elif target not in loaded and target != QUICK.get(function):
                yield f"{function} imports {target}"


def programs():
    yield ["agent.command"]
    yield from ([f"doors.{it}.__main__", f"doors.{it}.server"] for it in DOORS)
    yield from ([it] for it in (LIBRARY, "aio"))
    adapters = ("channels", "httpx", "httpx2", "phoenix", "requests", "socketio")
    yield from ([f"adapters.{it}"] for it in adapters)
    for module in (it for it in PATHS if it.startswith("cli.commands.")):
        if re.search(r"waits=|load_library\(", PATHS[module].read_text(encoding="utf-8")):
            yield [module, LIBRARY]


@pytest.mark.parametrize("roots", list(programs()), ids=lambda it: it[0])
def test_a_long_running_program_has_no_late_import(roots):
    assert set(late_imports(roots)) == set(), "import it at the top, or in client/library.py"


def test_a_quick_command_has_late_imports():
    assert "client.calls:checked_filter imports model.filters" in late_imports(["client.calls"])


def test_each_exception_exists():
    for function, targets in (*AT_START.items(), *QUICK.items()):
        _, late = imports_of(function.partition(":")[0])
        assert {(function, it) for it in targets.split()} <= set(late)


@pytest.mark.parametrize(
    ("module", "name"), [("discoagent", "Disco"), ("discoagent.aio", "AsyncDisco")]
)
def test_a_bundler_finds_each_module_that_the_library_loads(module, name):
    """PyInstaller follows `import` statements, and cannot see a module name in a string."""
    program = f"import sys; from {module} import {name}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True).split()
    finder = ModuleFinder([str(ROOT)])

    finder.import_hook(module)

    assert f"discoagent.{LIBRARY}" in loaded
    assert {it for it in loaded if it.startswith("discoagent.")} - finder.modules.keys() == set()
