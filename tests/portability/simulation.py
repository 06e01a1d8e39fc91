"""Makes this process look like macOS or Windows to discoagent.

Typeshed, which mypy ships, says which names each system lacks. Only modules of discoagent get the
reduced standard library: other libraries keep the real one, because they do run on Linux.
"""

import ast
import builtins
import errno
import os
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType, SimpleNamespace

TYPESHED = Path(find_spec("mypy").origin).parent / "typeshed/stdlib"
REDUCED = ("_socket", "errno", "os", "select", "signal", "socket", "time")
NOT_ON_WINDOWS = ("fcntl", "grp", "pty", "pwd", "resource", "syslog", "termios")


def declared(statements, platform):
    """Yield the names that a stub declares on a platform."""
    scope = {"sys": SimpleNamespace(platform=platform, version_info=sys.version_info)}
    for it in statements:
        match it:
            case ast.If():
                holds = eval(ast.unparse(it.test), scope)
                yield from declared(it.body if holds else it.orelse, platform)
            case ast.FunctionDef(name=name) | ast.ClassDef(name=name):
                yield name
            case ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]):
                yield name
            case ast.ImportFrom():
                yield from (alias.asname for alias in it.names)


def reduced(name, platform):
    path = TYPESHED / ("os/__init__.pyi" if name == "os" else f"{name}.pyi")
    stub = ast.parse(path.read_text()).body
    missing = {*declared(stub, "linux")} - {*declared(stub, platform)}
    module = ModuleType(name)
    vars(module).update({k: v for k, v in vars(import_module(name)).items() if k not in missing})
    return module


def simulate(platform):
    """Call this before discoagent is imported."""
    assert "discoagent" not in sys.modules
    modules = {name: reduced(name, platform) for name in REDUCED}
    assert not hasattr(modules["os"], "eventfd")
    modules["sys"] = ModuleType("sys")
    vars(modules["sys"]).update(platform=platform, __getattr__=lambda name: getattr(sys, name))
    if platform == "win32":
        del modules["os"].kill  # it exists, but the signal 0 is Ctrl-C and others end the process
    real_import = builtins.__import__

    def limited_import(name, scope=None, *arguments, **keywords):
        if scope and scope.get("__name__", "").startswith("discoagent"):
            if platform == "win32" and name in NOT_ON_WINDOWS:
                raise ModuleNotFoundError(f"No module named {name!r}", name=name)
            if name in modules:
                return modules[name]
        return real_import(name, scope, *arguments, **keywords)

    def hide_proc(event, arguments):
        if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith("/proc"):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])

    builtins.__import__ = limited_import
    sys.addaudithook(hide_proc)
