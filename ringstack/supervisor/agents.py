"""The agent supervisor, which runs only the network and compute agents, as root.

Run it as `python -m ringstack.supervisor --agents --data DATA.agents`. An unprivileged user runs
the other daemons in `DATA`. SIGTERM shuts the guests down and removes their networks. SIGHUP
restarts this process and the agents, and guests keep running.

The agents use `DATA.agents` as their data directory, so root never writes where the unprivileged
user can plant a file or a link. `ringstack.supervisor.agent_directory` maintains that directory.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from core.errors import RingstackError
from core.installation import Installation
from core.observability import log as logs
from ringstack.apid.services import runs_guests
from ringstack.machine import compute_prerequisites
from ringstack.supervisor.agent_directory import AgentDirectory
from ringstack.supervisor.main import Supervisor, agent_specs, lock

log = logging.getLogger("ringstack.supervisor")

POLL_S = 2.0
SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def idle_reason(agents: Installation) -> str:
    """Return the reason that no agents run, or "" if they should run."""
    try:
        if not runs_guests(agents.config().without):
            return "compute is disabled in the settings"
    except RingstackError as error:
        return error.message if agents.exists else "the cloud has not been created yet"
    return compute_prerequisites.missing_reason(agents.data)


class AgentSupervisor(Supervisor):
    """Supervisor of the agents, which ends when their settings or prerequisites change."""

    def __init__(self, directory: AgentDirectory) -> None:
        self._directory = directory
        self._idle_reason = idle_reason(directory.agents)
        self._is_final = False
        super().__init__(
            directory.agents, [] if self._idle_reason else agent_specs(directory.agents)
        )

    async def supervise(self) -> None:
        """Run the agents until a signal or a change. Then return, or re-execute this process."""
        loop = asyncio.get_running_loop()
        for number in SIGNALS:
            loop.add_signal_handler(number, self._on_signal, number)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        if self._idle_reason:
            log.warning("no servers on this machine: %s", self._idle_reason)
        else:
            load_bridge_filter()
        self._write_state()
        for coroutine in (self._start_late(), self._monitor_hangs(), self._rotate_logs()):
            self._spawn(coroutine)
        self._spawn(self._stop_on_change())
        await self._stop.wait()
        for task in self._tasks:
            task.cancel()
        for daemon in reversed(self.daemons):
            await daemon.stop()
        if not self._is_final:
            # A signal that arrives from now on stays pending until the new program unblocks it.
            signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
            os.execv(sys.executable, sys.orig_argv)  # noqa: S606
        await self._stop_all()
        self._installation.state_file.unlink(missing_ok=True)
        self._installation.pid_file.unlink(missing_ok=True)

    def _on_signal(self, number: int) -> None:
        self._is_final |= number != signal.SIGHUP
        self._stop.set()

    async def _stop_on_change(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            try:
                has_changed = self._directory.copy_settings()
            except OSError as error:  # A full disk must not interrupt the agents.
                log.warning("the settings of the agents could not be updated: %s", error)
                continue
            if has_changed or idle_reason(self._installation) != self._idle_reason:
                log.info("the settings or prerequisites have changed; restarting the agents")
                self._stop.set()


def load_bridge_filter() -> None:
    """Load the kernel module for security groups. The network agent reports a failure."""
    from networkd.agent.prerequisites import BRIDGE_FILTER

    if not BRIDGE_FILTER.exists() and shutil.which("modprobe"):
        subprocess.run(["modprobe", "br_netfilter"], check=False)


def main() -> None:
    """Parse the arguments and run the agent supervisor."""
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    parser = argparse.ArgumentParser(prog="supervisor")
    parser.add_argument("--agents", action="store_true", required=True)
    parser.add_argument("--data", type=Path, required=True)
    arguments = parser.parse_args()
    logs.setup()
    if os.geteuid():
        sys.exit("the agent supervisor must run as root")
    os.chdir("/")  # `python -m` imports from the working directory.
    os.umask(0o022)
    os.setgroups([])
    try:
        directory = AgentDirectory(arguments.data)
        directory.create()
        lock(directory.agents, reserve_space=False)
    except RingstackError as error:
        sys.exit(error.message)
    directory.copy_settings()
    asyncio.run(AgentSupervisor(directory).supervise())
