"""The findings of `doctor` on a host whose proxy is enabled."""

from pathlib import Path

from discoagent.cli.commands.proxy.requirements import UNIT, haproxy_problem
from discoagent.client.calls import Diagnosis
from discoagent.endpoints import Endpoint, is_loopback
from discoagent.system import resolver, unit_jobs
from discoagent.system.unit_files import OWN_UNITS

PROBE = Endpoint("discoagent-doctor.localhost", 0)
LOOKUP_SECONDS = 2.0


def examine_proxy() -> list[Diagnosis]:
    """Return the findings; none on a host without the proxy."""
    if not any(Path("/", OWN_UNITS).glob(f"*.wants/{UNIT}.service")):
        return []
    return [_examine_feeder(), *_examine_names()]


def _examine_feeder() -> Diagnosis:
    logs = f"see `journalctl -u {UNIT} -u haproxy-discoagent`"
    try:
        state = unit_jobs.states([UNIT])[UNIT]
    except unit_jobs.SystemctlError as error:
        return Diagnosis(UNIT, "warning", f"{UNIT} was not checked: {error}", logs)
    if state.sub_state != "running":
        advice = f"{haproxy_problem() or logs}; then run `systemctl start {UNIT}`"
        return Diagnosis(UNIT, "problem", f"{UNIT} is enabled, but does not run", advice)
    if state.status:  # the feeder has a status only while it has a trouble
        return Diagnosis(UNIT, "problem", f"{UNIT} cannot update haproxy: {state.status}", logs)
    return Diagnosis(UNIT, "ok", f"{UNIT} keeps haproxy up to date", "")


def _examine_names() -> list[Diagnosis]:
    addresses = [it.host for it in resolver.looked_up([PROBE], LOOKUP_SECONDS).get(PROBE, ())]
    advice = "install libnss-myhostname, or use systemd-resolved"
    if foreign := [it for it in addresses if not is_loopback(it)]:
        text = f"NAME.localhost resolves to {foreign[0]}, so calls would bypass the proxy"
        return [Diagnosis(UNIT, "problem", text, advice)]
    text = "NAME.localhost does not resolve on this host"
    return [] if addresses else [Diagnosis(UNIT, "warning", text, advice)]
