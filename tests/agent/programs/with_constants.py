"""Sets constants of the package, and then runs an agent: see `constants` of `start_agent`."""

import os
import runpy
from ast import literal_eval
from importlib import import_module

VARIABLE = "DISCO_TEST_CONSTANTS"  # a tuple of the program and the constants


def set_constants(constants, package="discoagent"):
    """Set each constant, whose name is its path below the package. An unknown name is an error."""
    for path, value in constants.items():
        module, _, name = path.rpartition(".")
        owner = import_module(f".{module}", package)
        getattr(owner, name)
        setattr(owner, name, value)


if __name__ == "__main__":
    program, constants = literal_eval(os.environ.pop(VARIABLE))
    import_module("discoagent.agent.supervisor")  # first, as in an agent that starts by fork
    set_constants(constants)
    runpy.run_module(program, run_name="__main__", alter_sys=True)
