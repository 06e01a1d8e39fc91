"""Root's shell on h1 for the manual's commands on keys, with `ssh` and `scp` to the other hosts."""

import json
import re
import shlex
import subprocess

from tests.lab.documented import ENVIRONMENT, block
from tests.lab.waiting import DEADLINE
from tests.manual.documents import MANUAL

PAGE, HEADING = MANUAL / "security.md", "Replace the cluster key"
ROTATE, COPY, VERIFY, WAY_BACK = (block(PAGE, HEADING, it) for it in range(4))
KEY, WORK = "/etc/discoagent/cluster.key", "/run/work"
# This `scp` makes the copy root's, as the real one does with a new file.
SHELL = """
on() {{ host=$1; shift; case $host in {hosts} esac; }}
discoctl() {{ on h1 sh -c 'cd {work}; exec discoctl "$@"' - "$@"; }}
ssh() {{ to=${{1#root@}}; shift; on "$to" sh -c "$*"; }}
scp() {{ to=${{3#root@}}; on "${{to%%:*}}" install -m 600 /dev/stdin "${{to#*:}}" < "$2"; }}
"""


class KeyCommands:
    """`hosts` are by name. `words` has the value of each placeholder, such as OLD."""

    def __init__(self, hosts):
        self._hosts = hosts
        hosts["h1"].check("sh", "-c", f"rm -rf {WORK}; mkdir {WORK}")
        self.words = {}
        self.words["OLD"] = json.loads(self.sh("discoctl status -o json").stdout)["key"]

    def sh(self, commands, **words):
        """Run commands under `sh -e`; return how they ended."""
        for word, value in {**self.words, **words}.items():
            commands = re.sub(rf"\b{word}\b", value, commands)
        cases = (
            f'{name}) {shlex.join(host.command(*ENVIRONMENT))} "$@";;'
            for name, host in self._hosts.items()
        )
        return subprocess.run(
            ["sh", "-ec", SHELL.format(hosts=" ".join(cases), work=WORK) + commands],
            cwd=self._hosts["h1"].path(WORK),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE,
            check=False,
        )

    def do(self, commands, **words):
        """Run commands that have to succeed; return all that they printed."""
        done = self.sh(commands, **words)
        assert done.returncode == 0, f"{commands}\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def make_key(self, command):
        """Run `keygen`, and take NEW from what it prints."""
        (self.words["NEW"],) = set(re.findall(r"\b[0-9a-f]{12,}\b", self.do(command)))

    def installed(self):
        """Return the keys of each node that is present."""
        rows = json.loads(self.sh("discoctl keys status -o json").stdout)
        return {it["node"]: it["installed"] for it in rows}


def about_key_files(host):
    """Return the findings on the key files that any user of the agent gets."""
    user = ["setpriv", "--reuid=nobody", "--regid=discoagent", "--clear-groups"]
    done = host.run(*ENVIRONMENT, *user, "discoctl", "doctor", "-o", "json")
    found = [it for it in json.loads(done.stdout) if "key_file:" in it["text"]]
    return [(it["state"], it["text"]) for it in found]
