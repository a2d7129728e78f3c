"""The process that replaces QEMU for one guest of the namespace host.

It runs in new mount, network, UTS and IPC namespaces, and starts the image's init in a new PID
namespace. SIGTERM is the power button, SIGUSR1 announces grown disks, and SIGKILL is a power cut.
All mounts, loop devices and child processes end with this process.

The boot disk contains only the path of the image's files, which become the lower layer of an
overlay. The first boot adds the name of the upper layer, so a rebuild starts with an empty one.
"""

from __future__ import annotations

import base64
import contextlib
import fcntl
import os
import select
import signal
import socket
import stat
import subprocess
import sys
import threading
import uuid
from pathlib import Path

import msgspec

from computed.contract import Disk, Domain
from networkd.agent import tap
from networkd.agent.netns import call_in_namespace
from tests.support.labs.namespace_disk import (
    DIE_WITH_PARENT,
    FLUSH,
    READ,
    WRITE,
    BlockDevice,
    Export,
)
from tests.support.tool_install import run

DOMAIN_FILE, STOPPED_FILE = "domain.json", "stopped"
INIT = "/usr/lib/ringstack/engine_init.sh"
HEADER_BYTES = 4096
TUNSETOFFLOAD, CHECKSUM_AND_TSO = 0x400454D0, 0x07
CHARACTER_DEVICES = ("null", "zero", "full", "random", "urandom", "tty")
START_INIT = (
    f'mount -t proc proc proc && mount --bind ../meminfo proc/meminfo && exec chroot . "{INIT}"'
)


def connect_port(host_namespace: str, tap_name: str, mac: str) -> None:
    """Create `eth0` in this thread's namespace, and forward frames to and from a port's tap."""
    flags = tap.IFF_TAP | tap.IFF_NO_PI | tap.IFF_VNET_HDR

    def open_port() -> int:
        socket.if_nametoindex(tap_name)  # Opening a missing tap would create it.
        return tap.open_tap(tap_name, flags)

    ends = tap.open_tap("eth0", flags), call_in_namespace(host_namespace, open_port)
    run("ip", "link", "set", "eth0", "address", mac, "up")

    def forward(source: int, target: int) -> None:
        with contextlib.suppress(OSError):  # The port was deleted.
            while frame := os.read(source, 1 << 17):
                with contextlib.suppress(OSError):  # The other end is down.
                    os.write(target, frame)

    for source, target in (ends, ends[::-1]):
        fcntl.ioctl(source, TUNSETOFFLOAD, CHECKSUM_AND_TSO)
        os.set_blocking(source, True)
        threading.Thread(target=forward, args=(source, target), daemon=True).start()


def mount_root(boot_disk: Disk) -> Path:
    """Mount the overlay that a boot disk names, with the file systems of engine_boot.sh."""
    export = Export(boot_disk)
    lower, *layers = export.call(READ, HEADER_BYTES).rstrip(b"\0").decode().split("\n")
    if not layers:
        layers = [f"layer-{uuid.uuid4().hex}"]
        export.call(
            WRITE, HEADER_BYTES, f"{lower}\n{layers[0]}".encode().ljust(HEADER_BYTES, b"\0")
        )
        export.call(FLUSH, 0)
    export.close()
    root, upper, work = Path("root"), Path(layers[0], "upper"), Path(layers[0], "work")
    for path in (root, upper, work):
        path.mkdir(parents=True, exist_ok=True)
    options = f"lowerdir={lower},upperdir={upper},workdir={work}"
    run("mount", "-t", "overlay", "-o", options, "overlay", root)
    run("mount", "-t", "sysfs", "-o", "ro", "sys", root / "sys")
    for name in ("run", "dev", "sys/block", "sys/class/input"):
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", root / name)
    run("mount", "--mkdir", "-t", "tmpfs", "tmpfs", root / "dev/shm")
    run("cp", "-a", *(f"/dev/{name}" for name in CHARACTER_DEVICES), root / "dev")
    return root


def show_disk(root: Path, disk: Disk, device: Path) -> None:
    """Give a loop device the name and serial number of a virtio disk."""
    os.mknod(root / "dev" / disk.device, stat.S_IFBLK | 0o600, device.stat().st_rdev)
    attributes = root / "sys/block" / disk.device
    attributes.mkdir()
    (attributes / "serial").write_text(disk.volume_id[:20])
    for name in ("size", "dev", "queue"):
        (attributes / name).symlink_to(f"/sys/class/block/{device.name}/{name}")


def main(directory: str, host_namespace: str) -> None:
    """Run the guest that `directory` defines until it powers off."""
    os.chdir(directory)
    os.umask(0o022)
    pending: set[int] = set()
    for number in (signal.SIGTERM, signal.SIGUSR1):
        signal.signal(number, lambda number, _: pending.add(number))
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    domain = msgspec.json.decode(Path(DOMAIN_FILE).read_bytes(), type=Domain)
    boot_disk = next(disk for disk in domain.disks if disk.boot_index == 0)
    root = mount_root(boot_disk)
    devices = {disk.device: BlockDevice(disk) for disk in domain.disks if disk != boot_disk}
    for device in devices.values():
        show_disk(root, device.export.disk, device.path)
    connect_port(host_namespace, domain.interfaces[0].tap, domain.interfaces[0].mac)
    identity = root / "run/ringstack/guest.json"
    identity.parent.mkdir()
    identity.touch(0o600)
    identity.write_bytes(base64.b64decode(domain.config_drive.get("ringstack/guest.json", "")))
    names = ("MemTotal", "MemFree", "MemAvailable")
    Path("meminfo").write_text("".join(f"{name}: {domain.memory_mb << 10} kB\n" for name in names))
    # The guest's mounts need their own namespace. If nbdfuse were its last process, the kernel
    # would deadlock: the exit of nbdfuse would flush a file system to nbdfuse.
    unshare = "unshare", "--mount", "--pid", "--kill-child"
    command = [*DIE_WITH_PARENT, *unshare, "sh", "-c", START_INIT]
    guest = subprocess.Popen(command, cwd=root, env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"})
    exit_event = os.pidfd_open(guest.pid)
    while not select.select([exit_event], [], [], 0.2)[0]:
        if signal.SIGUSR1 in pending:
            pending.remove(signal.SIGUSR1)
            for device in devices.values():
                device.grow()
        if signal.SIGTERM in pending:  # Repeated, because the init may not handle it yet.
            subprocess.run(["pkill", "--parent", str(guest.pid)], check=False)
    Path(STOPPED_FILE).touch()


if __name__ == "__main__":
    main(*sys.argv[1:])
