"""What makes an agent forget the instances of `discoagent-register@`, and what must not."""

import json
import re

from tests.lab.installed import BIN
from tests.lab.waiting import until

STATE, CONFIG = "/var/lib/discoagent", "/etc/discoagent/agent.d"
RESTART = "systemctl restart discoagent"
LEAVE = "discoctl leave; systemctl start discoagent"
LOSSES = {
    "a leave": LEAVE,
    "leave_on_stop": f"""
        echo 'leave_on_stop = true' > {CONFIG}/leave.toml; {RESTART}
        rm {CONFIG}/leave.toml; {RESTART}""",
    "a damaged state": f"""
        systemctl stop discoagent
        for file in agent.db agent.db.lasting; do seq 9999 > {STATE}/$file; done; {RESTART}""",
    "a deleted state": f"systemctl stop discoagent; rm {STATE}/agent.db*; {RESTART}",
    "a new cluster": f"""echo 'cluster = "other"' > {CONFIG}/cluster.toml; {RESTART}""",
    "the former cluster": f"rm {CONFIG}/cluster.toml; {RESTART}",
}


def shell(host, script):
    path = f"PATH={BIN}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    return host.check("env", path, "sh", "-ec", f"mkdir -p {CONFIG}\n{script}")


def instances(host):
    """Return the state and the port of each instance, by its id."""
    found = host.lines(host.run("discoctl", "list", "--all", "-o", "jsonl"))
    return {it["id"]: (it["state"], it["port"]) for it in found}


def wait_for_jobs(host):
    until(lambda: not host.check("systemctl", "list-jobs", "--no-legend"), "all jobs to end")


def invocations(host):
    """Return the ids of the registering units' runs, once systemd has no jobs left."""
    wait_for_jobs(host)
    return host.check("systemctl", "show", "--property=Id,InvocationID", "discoagent-register@*")


def unit_warnings(host):
    """Return what `doctor` says of the units. It must find no problem."""
    found = json.loads(shell(host, "discoctl doctor -o json"))
    return [f"{it['text']}; {it['advice']}" for it in found if it["subject"] == "units"]


def follow_advice(host, warning):
    shell(host, re.findall("`(.+?)`", warning)[-1])
