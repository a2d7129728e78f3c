"""Fault test node: real daemons in a network namespace, started by `ringstack up`."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, NamedTuple

from core.errors import Unavailable
from core.fault_injection import FAULTS_FILE, FaultConfig, FaultyDisk
from core.installation import Installation
from ring.device import Device
from ring.local import devices_of
from ring.store import RingStore
from ringstack.machine.locate_data_dir import environment_for
from sim.chaos.network import Network, kill
from sim.chaos.workload import Endpoints

OBJECT_PORT = 8080
API_PORT = 5000
CLUSTER_PORT = 7100
COMMAND_TIMEOUT_S = 120.0


class Program(NamedTuple):
    """Another release: its Python interpreter, its clone or "", and the module of its command."""

    python: str
    source: str
    module: str = "ringstack.cli.main"


class LiveNode:
    """One node's data directory, processes and injected faults."""

    def __init__(self, network: Network, number: int, zone: int, data: Path) -> None:
        self.network = network
        self.number = number
        self.name = f"n{number}"
        self.zone = zone
        self.address = network.address(number)
        self.installation = Installation(data)
        self.program: Program | None = None  # None selects this release.
        self._faults_file = data.with_suffix(".faults")
        self._fault_config = FaultConfig()
        self._starting: subprocess.Popen[str] | None = None

    @property
    def cluster_listen(self) -> str:
        """Address and port at which other nodes reach this node."""
        return f"{self.address}:{CLUSTER_PORT}"

    # -- Processes --------------------------------------------------------------------------------

    def begin_start(self) -> None:
        """Start the node without waiting. Call `finish_start` to wait."""
        self._write_faults()
        self._starting = self._popen("up", "--detach")

    def finish_start(self) -> None:
        """Wait for the node to start. Raises Unavailable if it fails."""
        starting, self._starting = self._starting, None
        if starting is None:
            return
        try:
            output, _ = starting.communicate(timeout=COMMAND_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            starting.kill()
            starting.wait()
            message = f"{self.name} did not start within {COMMAND_TIMEOUT_S:.0f} s"
            raise Unavailable("StartFailed", message) from None
        if starting.returncode:
            raise Unavailable("StartFailed", f"{self.name} did not start: {output.strip()}")

    def start(self) -> None:
        """Start the node and wait until it serves requests."""
        self.begin_start()
        self.finish_start()

    def stop(self) -> None:
        """Stop the node cleanly."""
        self.command("down")

    def kill(self) -> None:
        """Send SIGKILL to all of the node's processes in quick succession."""
        deadline = time.monotonic() + 10
        while pids := self.pids():
            for pid in pids:
                kill(pid, signal.SIGKILL)
            if time.monotonic() > deadline:
                raise Unavailable("NotDead", f"{self.name} is still running after SIGKILL")
            time.sleep(0.01)

    def crash(self) -> None:
        """Simulate a power failure: disconnect the network, then kill all processes."""
        self.network.unplug(self.number)
        self.kill()

    def pids(self) -> list[int]:
        """Return the IDs of all of the node's processes."""
        return self.network.pids(self.number)

    @property
    def up(self) -> bool:
        """True if any process is running on the node."""
        return bool(self.pids())

    def pause(self) -> None:
        """Send SIGSTOP to all of the node's processes."""
        for pid in self.pids():
            kill(pid, signal.SIGSTOP)

    def resume(self) -> None:
        """Send SIGCONT to all of the node's processes."""
        for pid in self.pids():
            kill(pid, signal.SIGCONT)

    def daemons(self) -> dict[str, int]:
        """Return the daemons' process IDs by name."""
        rows = json.loads(self.command("status", "--json"))["processes"]
        return {str(row["name"]): int(row["pid"]) for row in rows}

    def kill_daemon(self, name: str) -> None:
        """Send SIGKILL to one daemon. The supervisor restarts it."""
        kill(self.daemons()[name], signal.SIGKILL)

    # -- Commands ---------------------------------------------------------------------------------

    def _popen(self, *arguments: str) -> subprocess.Popen[str]:
        this_release = Program(sys.executable, os.environ.get("PYTHONPATH", ""))
        python, source, module = self.program or this_release
        command = [python, "-m", module, *arguments]
        return subprocess.Popen(
            self.network.command(self.number, *command, "--data", str(self.installation.data)),
            env={
                **os.environ,
                **environment_for(self.installation.data),
                FAULTS_FILE: str(self._faults_file),
                "PYTHONPATH": source,
            },
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=self.installation.data.parent,
        )

    def command(self, *arguments: str, timeout_s: float = COMMAND_TIMEOUT_S) -> str:
        """Run `ringstack ...` on this node and return its output.

        Raises:
            Unavailable: The command failed or timed out.
        """
        process = self._popen(*arguments)
        try:
            output, _ = process.communicate(timeout=timeout_s)
        except subprocess.TimeoutExpired:
            process.kill()
            output, _ = process.communicate()
            output += "timed out"
            process.returncode = 1
        if process.returncode:
            subcommand = " ".join(arguments[:3])
            raise Unavailable(
                "CommandFailed", f"{self.name}: ringstack {subcommand}: {output.strip()}"
            )
        return output

    def json(self, *arguments: str) -> Any:
        """Run a command with `--json` and return the parsed output."""
        return json.loads(self.command(*arguments, "--json"))

    def kill_command(self, *arguments: str, after_s: float = 1.5) -> None:
        """Start a command and kill it after `after_s` seconds."""
        process = self._popen(*arguments)
        try:
            process.communicate(timeout=after_s)
        except subprocess.TimeoutExpired:
            process.kill()
            process.communicate()

    def metric(self, daemon: str, series: str) -> float:
        """Return the value of a daemon's series, given with its labels, or 0.0 if it is missing."""
        rows = self.json("status")["processes"]
        port = next(row["ports"].get("metrics", 0) for row in rows if row["name"] == daemon)
        fetch = (
            f"import urllib.request as r;print(r.urlopen('http://127.0.0.1:{port}/metrics', "
            "timeout=5).read().decode())"
        )
        process = subprocess.run(
            self.network.command(self.number, sys.executable, "-c", fetch),
            capture_output=True,
            text=True,
            check=False,
        )
        for line in process.stdout.splitlines():
            if line.startswith("#"):
                continue
            key, _, value = line.rpartition(" ")
            if key == series:
                return float(value)
        return 0.0

    # -- Client access ----------------------------------------------------------------------------

    def endpoints(self) -> Endpoints:
        """Return the node's object endpoints and root credentials."""
        config, secrets = self.installation.config(), self.installation.secrets()
        url = f"http://{self.address}:{config.object_port}"
        return Endpoints(
            url,
            secrets.access_key,
            secrets.secret_key,
            config.region,
            f"{url}/auth/v1.0",
            secrets.user,
            secrets.key,
        )

    # -- Faults -----------------------------------------------------------------------------------

    def devices(self) -> tuple[Device, ...]:
        """Return the node's devices in its newest ring epoch."""
        epoch = RingStore(self.installation.ring).current()
        return () if epoch is None else devices_of(epoch.devices, self.name)

    def set_clock(self, skew_s: float) -> None:
        """Skew the wall clock of all daemons by `skew_s` seconds."""
        self._fault_config = FaultConfig(skew_s, self._fault_config.disks)
        self._write_faults()

    def set_disk(self, device: Device, fault: FaultyDisk) -> None:
        """Make a device slow, full or broken."""
        disks = {**self._fault_config.disks, f"{device.path}/": fault, device.path: fault}
        self._fault_config = FaultConfig(self._fault_config.clock_skew_s, disks)
        self._write_faults()

    def clear_faults(self) -> None:
        """Clear all clock and disk faults."""
        self._fault_config = FaultConfig()
        self._write_faults()

    def _write_faults(self) -> None:
        import msgspec

        temporary = self._faults_file.with_suffix(".new")
        temporary.write_bytes(msgspec.json.encode(self._fault_config))
        temporary.replace(self._faults_file)

    def wipe(self, device: Device) -> None:
        """Kill a device's daemon and empty the device's directory."""
        from ring.local import objectd_name

        self.kill_daemon(objectd_name(device.address))
        shutil.rmtree(device.path)
        Path(device.path).mkdir()

    def segments(self) -> list[Path]:
        """Return the log segment files of all of the node's devices."""
        return [path for device in self.devices() for path in Path(device.path).glob("log/*.seg")]

    def log_tail(self) -> str:
        """Return the last line of each log file."""
        lines = []
        for path in sorted(self.installation.logs.glob("*.log")):
            text = path.read_text(errors="replace").strip().splitlines()
            lines += [f"{self.name} {path.stem}: {line[-300:]}" for line in text[-1:]]
        return "\n".join(lines)
