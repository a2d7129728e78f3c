"""Every process of a cloud on this machine, with its ports and memory."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from core.installation import Installation
from core.runtime.daemon_state import DaemonState

HELPERS = ("dnsmasq", "libvirtd")


def pss_bytes(pid: int) -> int:
    """Proportional set size of a process, or 0 when it has gone."""
    try:
        text = Path(f"/proc/{pid}/smaps_rollup").read_text()
    except OSError:
        return 0
    for line in text.splitlines():
        if line.startswith("Pss:"):
            return int(line.split()[1]) * 1024
    return 0


def processes(installation: Installation) -> list[dict[str, Any]]:
    """Name, pid, ports, PSS, restarts and readiness of every process; empty when it is down."""
    pid = installation.supervisor_pid()
    if pid is None:
        return []
    rows: list[dict[str, Any]] = [
        {
            "name": "supervisor",
            "pid": pid,
            "ports": {},
            "pss_bytes": pss_bytes(pid),
            "restarts": 0,
            "ready": True,
        }
    ]
    try:
        data = installation.state_file.read_bytes()
    except FileNotFoundError:
        return rows
    for state in msgspec.json.decode(data, type=list[DaemonState]):
        row = msgspec.to_builtins(state)
        rows.append({**row, "pss_bytes": pss_bytes(state.pid)})
    return rows + [
        {
            "name": name,
            "pid": helper,
            "ports": {},
            "pss_bytes": pss_bytes(helper),
            "restarts": 0,
            "ready": True,
        }
        for name, helper in helpers_of(installation)
    ]


def helpers_of(installation: Installation) -> list[tuple[str, int]]:
    """Programs that the agents run for this cloud: name and process id."""
    found: dict[int, tuple[str, int]] = {}  # with its parent
    below = bytes(installation.data) + b"/"
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                words = (entry / "cmdline").read_bytes().split(b"\0")
                name = Path(words[0].decode(errors="replace")).name
                if name in HELPERS and any(word.startswith(below) for word in words):
                    parent = (entry / "stat").read_bytes().rpartition(b") ")[2].split()[1]
                    found[int(entry.name)] = name, int(parent)
            except OSError:
                continue
    # a child looks like its parent until it has become the program that it is to run
    return sorted((name, pid) for pid, (name, parent) in found.items() if parent not in found)
