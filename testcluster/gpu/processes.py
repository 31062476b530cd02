# SPDX-License-Identifier: Apache-2.0
"""What /proc shows of the run's processes."""

import contextlib
import os
import re
from pathlib import Path


def read(pid: int, name: str) -> str:
    """Returns an empty string if the process is gone."""
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/{name}").read_text(errors="replace")
    return ""


def stat(pid: int) -> list[str]:
    """Returns the fields after the name, which begin with the state and the parent."""
    return read(pid, "stat").rpartition(")")[2].split()


def exists(pid: int) -> bool:
    return bool(stat(pid))


def cpu_seconds(pid: int) -> float:
    user, system = stat(pid)[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def family(pid: int) -> list[int]:
    """Returns a process and its descendants."""
    parents = {int(entry.name): stat(int(entry.name))[1:2] for entry in Path("/proc").glob("[0-9]*")}
    members = [pid]
    for member in members:
        members += [child for child, parent in parents.items() if parent == [str(member)]]
    return members


def shared_memory(pid: int) -> set[Path]:
    """Returns the files in /dev/shm that a process or its descendants have mapped."""
    maps = "".join(read(member, "maps") for member in family(pid))
    return {Path(name) for name in re.findall(r" (/dev/shm/\S+)$", maps, re.MULTILINE)}
