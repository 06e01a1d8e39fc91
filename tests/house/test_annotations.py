"""Frameworks evaluate annotations, which may name a lazy import or a builtin that is hidden."""

import importlib
import inspect
import typing

import pytest

from tests.releases.surface import LIBRARIES, MODULES

pytestmark = pytest.mark.thorough


def functions_of(thing):
    """Yield a function, or a class with its public methods and properties."""
    if callable(thing) and not has_foreign_base(thing):
        yield thing
    if inspect.isclass(thing):
        for name in dir(thing):
            member = inspect.getattr_static(thing, name)
            member = getattr(member, "fget", None) or getattr(member, "__func__", member)
            is_public = name == "__init__" or not name.startswith("_")
            if is_public and inspect.isfunction(member) and is_ours(member):
                yield member


def has_foreign_base(thing):
    """The annotations of such a base are those of its library, and may not be resolvable."""
    return any(it.__module__.split(".")[0] in LIBRARIES for it in getattr(thing, "__mro__", ()))


def is_ours(thing):
    return getattr(thing, "__module__", "").startswith("discoagent.")


@pytest.mark.parametrize("name", MODULES)
def test_each_public_function_has_a_signature_and_type_hints(name):
    module = importlib.import_module(name)
    names = getattr(module, "__all__", None) or [it for it in dir(module) if it[0] != "_"]
    public = filter(is_ours, (getattr(module, it) for it in names))
    functions = [it for thing in public for it in functions_of(thing)]

    assert functions
    for function in functions:
        hints = typing.get_type_hints(function)
        if inspect.isfunction(function):
            parameters = inspect.signature(function).parameters.keys() - {"self", "cls"}
            assert parameters <= hints.keys(), function
