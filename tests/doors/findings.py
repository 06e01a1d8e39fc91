"""What the doctor says about a door."""


def warnings_of(agent, door):
    """Return the texts of the agent's warnings about a door."""
    with agent.raw() as raw:
        rows = raw.ask("examine")["diagnoses"]
    return [it[2] for it in rows if it[:2] == [f"discoagent-{door}", "warning"]]
