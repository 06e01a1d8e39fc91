"""Follows the README in an installed copy, with the user's environment as it is.

    .venv/bin/python -m tests.machines.newcomer [COMMAND...]

It starts `discoctl dev --http` and runs the walk-through. A command then runs beside that cluster,
and must not disturb it.
"""

import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.house.project import ROOT
from tests.manual.documents import README, Shell, Step, steps
from tests.processes import Running


def main(argv):
    signal.signal(signal.SIGINT, signal.default_int_handler)  # background jobs pass on SIG_IGN
    with Running([".venv/bin/discoctl", "dev", "--http"], os.environ) as dev:
        export = dev.line("^export DISCO_SOCKET=(.*)$")
        dev.line("^ready$")
        with Shell(ROOT, dict(os.environ), {}) as shell:

            def run(command):
                return shell.run(Step("console", f"{command}\n", "", -1, -1))

            run(f". .venv/bin/activate; {export[0]}")
            for step in steps(README.read_text(encoding="utf-8")):
                is_program = step.kind == "python"
                output = (
                    run(f"python3 <<'END'\n{step.source}END") if is_program else shell.run(step)
                )
                assert output == step.output, (step.source, output)
            run("discoctl wait shop --gone; rm site.log")
            listing = "discoctl list --all -o name"
            before = run(listing)
            assert before.count("@dev-") == 3, before
            assert "cannot give" not in run(
                'cat "${DISCO_SOCKET%.sock}.log"'
            )  # to the decoy's group
            print("the walk-through works", flush=True)

            code = subprocess.call(argv) if argv else 0

            assert run(listing) == before
            directory = Path(run('echo "$DISCO_SOCKET"')).parent
        assert directory.exists()
        dev.signal(signal.SIGINT)
        dev.code()
        assert not directory.exists()
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
