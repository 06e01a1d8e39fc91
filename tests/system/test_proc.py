"""The fields of /proc/PID/stat and status, as the kernel writes them for a real process."""

import os
import subprocess
from pathlib import Path

from discoagent.system.proc import Stat, Status

NAME = "a) S 1 (\nUid: 7"  # it looks like the fields that follow it in each file


def test_the_name_of_a_program_is_not_taken_for_other_fields(tmp_path):
    (tmp_path / NAME).symlink_to("/bin/sh")
    with subprocess.Popen(["sh", "-c", "exit 3"], executable=tmp_path / NAME) as process:
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        stat = Stat(Path(f"/proc/{process.pid}/stat").read_bytes())
        status = Status(Path(f"/proc/{process.pid}/status").read_bytes())

    assert (stat.name, stat.parent, stat.forked) == (NAME.encode(), os.getpid(), False)
    assert (stat.is_zombie, stat.has_ended, stat.is_asleep) == (True, True, False)
    assert stat.start >= Stat(Path("/proc/self/stat").read_bytes()).start > 0
    assert os.waitstatus_to_exitcode(stat.exit_status) == 3
    assert (status.process, status.parent) == (process.pid, os.getpid())
    assert (status.uids, status.namespace_pids) == ([os.getuid()] * 4, [process.pid])


def test_a_field_that_the_kernel_lacks_is_empty():
    status = Status(b"CapEff:\t00000000000800e0\n")

    assert (status.effective_capabilities, status.ambient_capabilities) == (0x800E0, 0)
    assert (status.process, status.namespace_pids) == (None, [])
