"""A compute agent that runs engine images in namespaces instead of QEMU. For tests only.

The guests share this machine's kernel, so they must be trusted. Like QEMU guests, they outlive the
agent. Pausing, suspending, hot-plugging and live migration are not supported.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec

from computed.agent import acceleration, cleanup
from computed.agent import main as agent_main
from computed.agent.fake_hypervisor import FakeHypervisor
from computed.contract import (
    CRASHED,
    RUNNING,
    STOPPED,
    Capacity,
    Disk,
    Domain,
    HostProblems,
    Observed,
)
from core.errors import NotFound, Refused
from core.installation import Installation
from core.real import RealEnv
from core.runtime.netns import host_namespace
from tests.support.labs.namespace_guest import DOMAIN_FILE, STOPPED_FILE

GUESTS_DIRECTORY = "compute/namespaces"
CAPACITY = Capacity(64, 65_536, 1000, "QEMU", 0, "")
UNSUPPORTED = ("reset", "pause", "resume", "suspend", "attach_interface", "detach_interface")


def running_pid(directory: Path) -> int:
    """Return the PID of the process that runs a guest and holds its lock, or 0."""
    with contextlib.suppress(FileNotFoundError), (directory / "pid").open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return int(file.read())
    return 0


class NamespaceHypervisor:
    """The part of `computed.contract.Hypervisor` that managed guests need. Its state is files."""

    def __init__(self, installation: Installation) -> None:
        self._directory = installation.data / GUESTS_DIRECTORY
        self._namespace = host_namespace(installation)
        self._capacity = msgspec.structs.replace(CAPACITY, hostname=installation.config().node)
        self._fake = FakeHypervisor(RealEnv(), self._capacity)
        self._processes: list[subprocess.Popen[bytes]] = []

    def __getattr__(self, name: str) -> Any:
        if name in UNSUPPORTED:
            error = Refused("Unsupported", f"the namespace host does not support {name}")
            return mock.AsyncMock(side_effect=error)
        return getattr(self._fake, name)

    def close(self) -> None:
        """Leave the guests running."""

    def _guest(self, server_id: str) -> Path:
        if not (self._directory / server_id).exists():
            raise NotFound("NoMachine", f"there is no guest for server {server_id}")
        return self._directory / server_id

    def _domain(self, server_id: str) -> Domain:
        return msgspec.json.decode((self._guest(server_id) / DOMAIN_FILE).read_bytes(), type=Domain)

    def _signal(self, server_id: str, number: int) -> None:
        if pid := running_pid(self._guest(server_id)):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    async def capacity(self) -> Capacity:
        return self._capacity

    async def observe(self) -> dict[str, Observed]:
        self._processes = [process for process in self._processes if process.poll() is None]
        observed = {}
        for directory in (path.parent for path in self._directory.glob(f"*/{DOMAIN_FILE}")):
            domain, is_running = self._domain(directory.name), running_pid(directory)
            power_if_off = STOPPED if (directory / STOPPED_FILE).exists() else CRASHED
            observed[directory.name] = Observed(
                directory.name,
                RUNNING if is_running else power_if_off,
                disks=tuple(disk.attachment_id for disk in domain.disks),
                interfaces=tuple(interface.port_id for interface in domain.interfaces),
            )
        return observed

    async def define(self, domain: Domain) -> None:
        directory = self._directory / domain.server_id
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "new").write_bytes(msgspec.json.encode(domain))
        (directory / "new").replace(directory / DOMAIN_FILE)

    async def start(self, server_id: str) -> None:
        directory = self._guest(server_id)
        if running_pid(directory):
            return
        (directory / STOPPED_FILE).unlink(missing_ok=True)
        command = [
            *("env", "--block-signal=TERM,USR1", "unshare", "--mount", "--net", "--uts", "--ipc"),
            *(
                sys.executable,
                "-m",
                "tests.support.labs.namespace_guest",
                directory,
                self._namespace,
            ),
        ]
        log = self._directory / f"{server_id}.log"  # It outlives the guest, for diagnosis.
        with (directory / "pid").open("w") as lock, log.open("ab") as output:
            fcntl.flock(lock, fcntl.LOCK_EX)
            process = subprocess.Popen(
                list(map(str, command)),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=[lock.fileno()],
                start_new_session=True,
            )
            lock.write(str(process.pid))
        self._processes.append(process)

    async def shutdown(self, server_id: str) -> None:
        self._signal(server_id, signal.SIGTERM)

    async def stop(self, server_id: str) -> None:
        directory = self._guest(server_id)
        (directory / STOPPED_FILE).touch()
        while running_pid(directory):
            self._signal(server_id, signal.SIGKILL)
            await asyncio.sleep(0.05)

    async def destroy(self, server_id: str) -> None:
        with contextlib.suppress(NotFound):
            await self.stop(server_id)
            shutil.rmtree(self._guest(server_id), ignore_errors=True)

    async def attach_disk(self, server_id: str, disk: Disk) -> None:
        await self._set_disks(server_id, (*self._domain(server_id).disks, disk))

    async def detach_disk(self, server_id: str, attachment_id: str) -> None:
        disks = self._domain(server_id).disks
        await self._set_disks(
            server_id, tuple(disk for disk in disks if disk.attachment_id != attachment_id)
        )

    async def _set_disks(self, server_id: str, disks: tuple[Disk, ...]) -> None:
        if running_pid(self._guest(server_id)):
            raise Refused("Unsupported", "the namespace host cannot hot-plug disks")
        await self.define(msgspec.structs.replace(self._domain(server_id), disks=disks))

    async def resize_disk(self, server_id: str, disk: Disk) -> None:
        self._signal(server_id, signal.SIGUSR1)

    def problems(self) -> HostProblems:
        return HostProblems()

    async def console_log(self, server_id: str) -> bytes:
        return self._guest(server_id).with_suffix(".log").read_bytes()[-(1 << 20) :]


async def stop_guests(hypervisor: Any, directory: Path) -> None:
    """Shut the running guests down, so that they start again with the cloud."""
    running = [path.parent for path in directory.glob("*/pid") if running_pid(path.parent)]
    await cleanup.stop_all(hypervisor)
    for guest in running:
        (guest / STOPPED_FILE).unlink(missing_ok=True)


def main() -> None:
    """Run in place of `MODULE --data DIR`, which is the compute agent or its cleanup."""
    module = sys.argv.pop(1)
    installation = Installation(Path(sys.argv[-1]))
    hypervisor = NamespaceHypervisor(installation)
    if module == cleanup.__name__:
        asyncio.run(stop_guests(hypervisor, installation.data / GUESTS_DIRECTORY))
        return
    libvirtd = mock.Mock(start=mock.AsyncMock(), supervise=lambda _: asyncio.Event().wait())
    replacements = {"Libvirtd": lambda *_: libvirtd, "LibvirtHypervisor": lambda *_: hypervisor}
    with (
        mock.patch.dict(vars(agent_main), replacements),
        # Without KVM, the agent would limit the number of guests that boot at once.
        mock.patch.object(acceleration, "detect_accelerator", return_value="kvm"),
    ):
        agent_main.main()


if __name__ == "__main__":
    main()
