"""A private libvirt daemon, its hypervisor driver and sample guest resources."""

from __future__ import annotations

import socket
import subprocess
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from blockd.nbd import sockets
from computed.agent.domain_xml import HostSettings
from computed.agent.libvirt_driver import LibvirtHypervisor
from computed.agent.libvirtd import Libvirtd
from computed.contract import Capacity, Disk, Hypervisor
from core.real import RealEnv
from core.runtime import netns
from ringstack.machine import compute_prerequisites
from tests.support import nbd_tools, tool_install

CAPACITY = Capacity(2, 2048, 10, "QEMU", 0, "host-1")
SERVER = "0b6a8f1e-0000-4000-8000-00000000f001"
PORT = "33333333-1111-4111-8111-111111111111"
# The libvirtd directory, with a space and a non-ASCII letter as users' paths have.
LIBVIRTD = "l ä"
TAP = "tap33333333-11"


def libvirtd_of(root: Path, namespace: str = "", exports: Path | None = None) -> Libvirtd:
    shared = [root / "m", (exports or root) / "nbd"]
    for directory in shared:
        sockets.create_root(directory)
    return Libvirtd(root / LIBVIRTD, namespace, shared)


@asynccontextmanager
async def libvirt_hypervisor(
    root: Path, *, is_clustered: bool = False, exports: Path | None = None
) -> AsyncIterator[Hypervisor]:
    """Run a private libvirtd in a network namespace with one tap device.

    Its guests can reach the `Exports` of the directory `exports`, which defaults to `root`.
    """
    tool_install.require_root("run guests")
    # The lock may be held for minutes, which would count against the caller's timeout.
    if not compute_prerequisites.is_complete() or compute_prerequisites.missing_tool_packages():
        with tool_install.install_lock():
            compute_prerequisites.install()
    nbd_tools.install("qemu-img")
    name = f"rs-t{uuid.uuid4().hex[:8]}"
    await netns.ensure(name)
    for arguments in (("tuntap", "add", TAP, "mode", "tap"), ("link", "set", TAP, "up")):
        subprocess.run(["ip", "-n", name, *arguments], check=True)
    daemon = libvirtd_of(root, name, exports)
    await daemon.start(str(uuid.uuid4()))
    hypervisor = LibvirtHypervisor(
        RealEnv(),
        daemon.uri,
        HostSettings("qemu", str(root / "m"), is_clustered=is_clustered),
        CAPACITY,
    )
    try:
        yield hypervisor
    finally:
        for server_id in await hypervisor.observe():
            await hypervisor.destroy(server_id)
        hypervisor.close()
        await daemon.stop()
        await netns.remove(name)


class Exports:
    """Disks of 1 MiB, served by qemu-nbd."""

    def __init__(self, root: Path, names: str) -> None:
        tool_install.require_root("run guests")
        self.root = root
        self.names = names
        for name in names:
            with (root / f"{name}.raw").open("wb") as file:
                file.truncate(1 << 20)
        self.start()

    def start(self) -> None:
        self.processes = []
        for name in self.names:
            with (
                sockets.binding(Path(self.socket(name))) as path,
                socket.socket(socket.AF_UNIX) as listener,
            ):
                listener.bind(path)
                listener.listen()
                # qemu-nbd receives the listener as it would from systemd.
                script = 'LISTEN_PID=$$ LISTEN_FDS=1 exec qemu-nbd "$@" 3<&0 </dev/null'
                options = ["-f", "raw", "-t", "-e2", "-x", name, str(self.root / f"{name}.raw")]
                command = ["sh", "-c", script, "sh", *options]
                self.processes.append(subprocess.Popen(command, stdin=listener.fileno()))

    def socket(self, name: str) -> str:
        return str(self.root / "nbd" / f"{name}.sock")

    def disk(self, name: str, device: str, boot: int = -1) -> Disk:
        attachment = f"{ord(name):08d}-1111-4111-8111-111111111111"
        return Disk("v" + name, attachment, device, name, self.socket(name), boot_index=boot)

    def close(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
