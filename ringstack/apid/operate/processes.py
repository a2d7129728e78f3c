"""The cloud's processes on this machine, with their ports and memory usage."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from core.installation import Installation
from core.runtime.daemon_state import DaemonState

AGENT_SUPERVISOR = "agents"
HELPERS = ("dnsmasq", "libvirtd")


def pss_bytes(pid: int) -> int:
    """Return a process's proportional set size in bytes, or 0 if it has exited."""
    try:
        text = Path(f"/proc/{pid}/smaps_rollup").read_text()
    except OSError:
        return 0
    for line in text.splitlines():
        if line.startswith("Pss:"):
            return int(line.split()[1]) * 1024
    return 0


def processes(installation: Installation) -> list[dict[str, Any]]:
    """Return the name, PID, ports, PSS, restarts and readiness of each process.

    The list is empty if the cloud is not running. It includes separately supervised agents.
    """
    rows = _supervised_processes(installation, "supervisor")
    if rows and (agents := installation.separate_agents()):
        rows += _supervised_processes(agents, AGENT_SUPERVISOR)
    return rows


def _supervised_processes(installation: Installation, supervisor: str) -> list[dict[str, Any]]:
    pid = installation.supervisor_pid()
    if pid is None:
        return []
    rows: list[dict[str, Any]] = [
        {
            "name": supervisor,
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
        pids = [state.pid, *_database_programs(installation, state)]
        rows.append({**row, "pss_bytes": sum(map(pss_bytes, pids))})
    return rows + [
        {
            "name": name,
            "pid": helper,
            "ports": {},
            "pss_bytes": pss_bytes(helper),
            "restarts": 0,
            "ready": True,
        }
        for name, helper in helper_processes(installation)
    ]


def _database_programs(installation: Installation, state: DaemonState) -> list[int]:
    """Return the PIDs of the programs that a daemon of the managed database runs."""
    if state.module != "ringstack.noded.database_cluster.main":
        return []
    from ringstack.noded.database_cluster.process import program_pids

    return program_pids(installation, state)


def helper_processes(installation: Installation) -> list[tuple[str, int]]:
    """Return the name and PID of each helper program that this cloud's agents run."""
    helpers: dict[int, tuple[str, int]] = {}  # Name and parent PID, by PID.
    data_prefix = bytes(installation.data) + b"/"
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                arguments = (entry / "cmdline").read_bytes().split(b"\0")
                name = Path(arguments[0].decode(errors="replace")).name
                if name in HELPERS and any(word.startswith(data_prefix) for word in arguments):
                    parent = (entry / "stat").read_bytes().rpartition(b") ")[2].split()[1]
                    helpers[int(entry.name)] = name, int(parent)
            except OSError:
                continue
    # Skip forked children, which have their parent's command line until they call exec.
    return sorted((name, pid) for pid, (name, parent) in helpers.items() if parent not in helpers)
