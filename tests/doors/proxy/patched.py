"""`discoctl` with other constants, and with replacements in haproxy's settings."""

import os
from ast import literal_eval

from discoagent.cli import main
from discoagent.cli.commands.proxy import configuration
from tests.agent.programs.with_constants import set_constants

VARIABLE = "DISCO_TEST_PATCHES"  # a tuple of the constants and the replacements

if __name__ == "__main__":
    constants, replacements = literal_eval(os.environ.pop(VARIABLE))
    set_constants(constants, "discoagent.cli.commands.proxy")

    class Replaced(configuration._FixedPart):
        def __init__(self, text):
            for old, new in replacements.items():
                assert old in text
                text = text.replace(old, new)
            super().__init__(text)

    configuration._FixedPart = Replaced
    main()
