"""What the threat model says a local user cannot read."""

KEYS = ("/etc/discoagent/cluster.key", "/etc/discoagent/wan.key")
STATE = "/var/lib/discoagent"
USERS = ("app", "discoagent-door")


def readable_secrets(host):
    """Return each pair of a user in the socket's group and a secret that this user can read."""
    agent = f"/proc/{host.property('MainPID')}"
    stored = host.do(f"find {STATE} -type f").split()
    assert {f"{STATE}/node.key", f"{STATE}/agent.db"} <= set(stored)
    files = (*KEYS, *stored, f"{agent}/environ", f"{agent}/root{KEYS[0]}")
    host.do(f"head -c 1 {' '.join(files)} > /dev/null")  # so they exist
    script = f'for it in {" ".join(files)}; do head -c 1 "$it" > /dev/null && echo "$it"; done;'
    script += f'for it in {STATE} {agent}/fd; do ls "$it" > /dev/null && echo "$it"; done; id -Gn'
    found = set()
    for user in USERS:
        *read, groups = host.check("runuser", "-u", user, "--", "sh", "-c", script).splitlines()
        assert "discoagent" in groups.split()
        found |= {(user, it) for it in read}
    return found
