"""A rolling upgrade under load, for `ringstack check linear --upgrade-from`.

The older release creates the cluster with its own commands. The nodes are then restarted on this
release one at a time. Linearizability holds trivially if no request completes, so every phase lasts
until clients of each running node have completed requests.
"""

from __future__ import annotations

import asyncio
import math
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from core.errors import Refused, Unavailable
from sim.chaos.node import LiveNode, Program
from sim.history import UNKNOWN, History

OPERATIONS_PER_PHASE = 20  # Completed operations of each running node's clients.
PHASE_TIMEOUT_S = 180.0
POLL_S = 0.5


def program_at(path: Path) -> Program:
    """Return the release in a clone, or the release that a Python interpreter has installed.

    A clone without its own `.venv` runs with the libraries of this release.

    Raises:
        Refused: The path is a directory, but not a clone.
    """
    path = path.absolute()  # Resolving the link to an interpreter would leave its environment.
    if not path.is_dir():
        probe = subprocess.run([path, "-Ic", "import ringstack"], capture_output=True, check=False)
        return Program(str(path), "", "cli.main" if probe.returncode else "ringstack.cli.main")
    python = path / ".venv" / "bin" / "python"
    for module in ("ringstack.cli.main", "cli.main"):  # Earlier releases have the second name.
        if (path / f"{module.replace('.', '/')}.py").exists():
            return Program(str(python) if python.exists() else sys.executable, str(path), module)
    raise Refused("NoRelease", f"{path} is not a clone of Ringstack: it has no cli/main.py")


class RollingUpgrade:
    """The operator's steps of an upgrade. Client `cN` must use node N modulo the node count."""

    def __init__(self, nodes: Sequence[LiveNode], say: Callable[[str], None]) -> None:
        self._nodes = nodes
        self._say = say
        self.upgraded_count = 0

    async def run_under_load(
        self, history: History, clients: Sequence[Callable[[float], Awaitable[None]]], until: float
    ) -> None:
        """Upgrade every node, the primary node last, while the clients run.

        Each client runs until the event loop time that it receives. The load ends when the upgrade
        is complete and the time has reached `until`. Operations in progress then count as unknown.

        Raises:
            Unavailable: A command failed, or a phase timed out.
        """
        # A client logs in only once, because a login needs the primary node.
        load = [asyncio.ensure_future(client(math.inf)) for client in clients]
        upgrade = asyncio.create_task(self._upgrade_nodes(history, until))
        try:
            done, _ = await asyncio.wait([upgrade, *load], return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        finally:
            for task in (upgrade, *load):
                task.cancel()
            await asyncio.wait([upgrade, *load])

    async def _upgrade_nodes(self, history: History, until: float) -> None:
        await self._wait_for_clients(history, self._nodes)
        for node in reversed(self._nodes):
            self._say(f"stopping {node.name}")
            await asyncio.to_thread(node.stop)
            await self._wait_for_clients(history, [n for n in self._nodes if n is not node])
            self._say(f"starting {node.name} on this release")
            node.program = None
            await asyncio.to_thread(node.start)
            await self._wait_for_clients(history, self._nodes)
            await self._wait_for_devices(node)
            self.upgraded_count += 1
        await asyncio.sleep(until - asyncio.get_running_loop().time())

    async def _wait_for_clients(self, history: History, nodes: Sequence[LiveNode]) -> None:
        first, deadline = len(history.operations), time.monotonic() + PHASE_TIMEOUT_S
        while True:
            await asyncio.sleep(POLL_S)
            served_by = [
                int(operation.client.removeprefix("c")) % len(self._nodes)
                for operation in history.operations[first:]
                if operation.outcome != UNKNOWN
            ]
            idle = [n.name for n in nodes if served_by.count(n.number) < OPERATIONS_PER_PHASE]
            if not idle:
                return
            if time.monotonic() > deadline:
                raise Unavailable("NotServing", f"no requests complete on {', '.join(idle)}")

    async def _wait_for_devices(self, node: LiveNode) -> None:
        """Wait until `ringstack upgrade status` lists nothing that blocks the next stop."""
        deadline = time.monotonic() + PHASE_TIMEOUT_S
        while True:
            report = await asyncio.to_thread(node.json, "upgrade", "status")
            if not report["blockers"]:
                self._say(f"{node.name} is upgraded; missing pieces: {report['missing_pieces']}")
                return
            if time.monotonic() > deadline:
                raise Unavailable("NotRecovered", "; ".join(report["blockers"]))
            await asyncio.sleep(4 * POLL_S)
