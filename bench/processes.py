"""CPU time and memory usage of a process tree, read from /proc.

A process's CPU time is its user and system time plus that of its reaped children (proc(5): stat,
fields 14 to 17). Short-lived children therefore count. Kernel threads, such as write-back and the
journal, are in no tree and are not counted for any target.
"""

from __future__ import annotations

import os
from pathlib import Path

from ringstack.apid.operate.processes import pss_bytes

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


def parse_stat(text: str) -> tuple[int, int]:
    """Return the parent PID and CPU ticks from a /proc/<pid>/stat line.

    The process name in the line may contain any character.
    """
    fields = text[text.rindex(")") + 2 :].split()
    return int(fields[1]), sum(int(field) for field in fields[11:15])


def tree_ticks(roots: list[int]) -> dict[int, int]:
    """Return the CPU ticks by PID of the `roots` and their live descendants."""
    parents: dict[int, int] = {}
    ticks: dict[int, int] = {}
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            line = (entry / "stat").read_text()
            parents[int(entry.name)], ticks[int(entry.name)] = parse_stat(line)
        except (OSError, ValueError):
            continue
    members: dict[int, int] = {}
    for pid, used in ticks.items():
        ancestor, visited = pid, set[int]()
        while ancestor not in roots and ancestor in parents and ancestor not in visited:
            visited.add(ancestor)
            ancestor = parents[ancestor]
        if ancestor in roots:
            members[pid] = used
    return members


def cpu_seconds(roots: list[int]) -> float:
    """Return a process tree's cumulative CPU time. Subtract two readings for an interval."""
    return sum(tree_ticks(roots).values()) / TICKS_PER_SECOND


def memory_bytes(roots: list[int]) -> int:
    """Return a process tree's proportional set size, counting shared pages once."""
    return sum(pss_bytes(pid) for pid in tree_ticks(roots))
