"""`computed.contract.Hypervisor` by libvirt: one private libvirtd of this cloud, and only its machines.

Calls of libvirt block, so they run in threads; each verb looks at what is there and does only what is missing, so it may be
repeated after anything. What a machine has plugged in is read from the machine (see `domain_xml`).

Some calls last as long as a guest likes, or as its memory is large. They have threads of their own, and so has the look at what there
is: a host that cannot say how it is counts as dead.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import ModuleType
from typing import Any, TypeVar

import msgspec

from computed.agent import disk_resize, libvirt_loader
from computed.agent.config_drive import write_config_drive
from computed.agent.domain_xml import (
    UEFI,
    Surroundings,
    as_now,
    config_drive_path,
    console_socket,
    device_xml,
    devices_of,
    disk_element,
    domain_xml,
    interface_element,
    serial_log,
    serial_socket,
    target_of,
    text_of,
    variables_path,
    with_disk,
)
from computed.agent.libvirtd import old_logs
from computed.contract import (
    CRASHED,
    FREEZE_TIMEOUT_S,
    PAUSED,
    RUNNING,
    SERIAL,
    STOPPED,
    SUSPENDED,
    THAW_TIMEOUT_S,
    Capacity,
    Disk,
    Domain,
    Interface,
    Observed,
)
from core.env import Env
from core.errors import NotFound, Refused, RingstackError, Unavailable

log = logging.getLogger("ringstack.compute")
T = TypeVar("T")

THREADS = 4
LASTING = 8  # threads for what may last; with all others fewer than `libvirtd.REQUESTS_MAX`
AGENT_S = 8  # for an agent in a guest to answer
LOG_BYTES = 1 << 20
UNPLUG_S = 8.0
UNPLUG_LOOK_S = 0.1


class LibvirtHypervisor:
    """The machines of one host. `open` first."""

    def __init__(self, env: Env, uri: str, around: Surroundings, capacity: Capacity) -> None:
        self._env = env
        self._uri = uri
        self._around = around
        self._capacity = capacity
        self._threads = ThreadPoolExecutor(THREADS, "libvirt")
        self._lasting = ThreadPoolExecutor(LASTING, "lasting")
        self._looking = ThreadPoolExecutor(1, "look")
        self._measuring = ThreadPoolExecutor(1, "measure")
        self._libvirt: ModuleType = libvirt_loader.load()
        self._libvirt.registerErrorHandler(
            lambda _context, _error: None, None
        )  # they are raised as well
        self._connection: Any = None
        self._started_us: dict[str, int] = {}

    async def _run(self, work: Callable[[], T], threads: ThreadPoolExecutor | None = None) -> T:
        """Do something that blocks. Raises NotFound, Refused, Unavailable for libvirt's errors."""

        def guarded() -> T:
            try:
                return work()
            except self._libvirt.libvirtError as error:
                raise self._translated(error) from None

        return await asyncio.get_running_loop().run_in_executor(threads or self._threads, guarded)

    def _translated(self, error: Any) -> RingstackError:
        code, message = error.get_error_code(), str(error.get_error_message())
        libvirt = self._libvirt
        if code == libvirt.VIR_ERR_NO_DOMAIN:
            return NotFound("NoMachine", message)
        if code in {libvirt.VIR_ERR_XML_ERROR, libvirt.VIR_ERR_CONFIG_UNSUPPORTED}:
            return Refused("BadMachine", message)
        return Unavailable("Hypervisor", message)

    def _open(self) -> Any:
        if self._connection is None or not self._connection.isAlive():
            self._connection = self._libvirt.open(self._uri)
        return self._connection

    def _domain(self, server_id: str) -> Any:
        return self._open().lookupByUUIDString(server_id)

    def close(self) -> None:
        """Let go of libvirt; machines run on."""
        for threads in (self._threads, self._lasting, self._looking, self._measuring):
            threads.shutdown(wait=True)
        if self._connection is not None:
            with contextlib.suppress(self._libvirt.libvirtError):
                self._connection.close()

    # -- what there is -------------------------------------------------------------------------

    async def capacity(self) -> Capacity:
        """What the host offers."""
        version = await self._run(lambda: self._open().getVersion(), self._looking)
        return Capacity(
            **{
                **{name: getattr(self._capacity, name) for name in Capacity.__struct_fields__},
                "hypervisor_version": int(version),
            }
        )

    async def observe(self) -> dict[str, Observed]:
        """Every machine, by server id."""

        def look() -> dict[str, Observed]:
            found = {}
            for domain in self._open().listAllDomains():
                try:
                    one = self._observed(domain)
                except self._libvirt.libvirtError as error:
                    if error.get_error_code() != self._libvirt.VIR_ERR_NO_DOMAIN:
                        raise  # one that cannot be looked at has not gone
                else:
                    found[one.server_id] = one
            return found

        return await self._run(look, self._looking)

    async def statistics(self) -> dict[str, dict[str, Any]]:
        """Counters of all machines."""
        libvirt = self._libvirt
        wanted = (
            libvirt.VIR_DOMAIN_STATS_STATE
            | libvirt.VIR_DOMAIN_STATS_CPU_TOTAL
            | libvirt.VIR_DOMAIN_STATS_BALLOON
            | libvirt.VIR_DOMAIN_STATS_VCPU
            | libvirt.VIR_DOMAIN_STATS_INTERFACE
            | libvirt.VIR_DOMAIN_STATS_BLOCK
        )
        nobody_waits = libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT

        def measure() -> dict[str, dict[str, Any]]:
            found = self._open().getAllDomainStats(wanted, nobody_waits)
            return {domain.UUIDString(): stats for domain, stats in found}

        return await self._run(measure, self._measuring)

    def _observed(self, domain: Any) -> Observed:
        server_id = domain.UUIDString()
        devices = devices_of(domain.XMLDesc())
        power = self._power(domain)
        return Observed(
            server_id,
            power,
            disks=devices.disks,
            interfaces=devices.interfaces,
            started_us=self._started_us.get(server_id, 0),
        )

    def _power(self, domain: Any) -> str:
        libvirt, (state, reason) = self._libvirt, domain.state()
        if state in {
            libvirt.VIR_DOMAIN_RUNNING,
            libvirt.VIR_DOMAIN_BLOCKED,
            libvirt.VIR_DOMAIN_SHUTDOWN,
        }:
            return RUNNING
        if state == libvirt.VIR_DOMAIN_PAUSED:
            return PAUSED
        if state == libvirt.VIR_DOMAIN_PMSUSPENDED or domain.hasManagedSaveImage():
            return SUSPENDED
        # by anything else (a power cut, lack of memory, the end of libvirtd) nobody has said that it should be off
        wanted = (libvirt.VIR_DOMAIN_SHUTOFF_SHUTDOWN, libvirt.VIR_DOMAIN_SHUTOFF_DESTROYED)
        return STOPPED if state == libvirt.VIR_DOMAIN_SHUTOFF and reason in wanted else CRASHED

    # -- power ---------------------------------------------------------------------------------

    async def define(self, domain: Domain) -> None:
        """Make the definition what is wanted."""
        directory = self._around.directory
        if domain.config_drive:
            path = config_drive_path(directory, domain.server_id)
            copies = domain.config_drive_copies.items()
            files = domain.config_drive | {copy: domain.config_drive[name] for copy, name in copies}
            await self._run(lambda: write_config_drive(Path(path), files))
        xml = domain_xml(domain, self._around)

        def work() -> None:
            if domain.firmware == UEFI and not Path(self._around.uefi.code).exists():
                text = "this host has no UEFI for guests: `make setup` installs it (Debian's ovmf)"
                raise Refused("NoFirmware", text)
            self._open().defineXML(xml)

        await self._run(work)

    async def start(self, server_id: str) -> None:
        """Power on."""

        def work() -> None:
            domain = self._domain(server_id)
            if not domain.isActive():
                domain.create()
                self._started_us[server_id] = self._env.wall_us()

        await self._run(work)

    async def shutdown(self, server_id: str) -> None:
        """Ask the guest."""

        def work() -> None:
            domain = self._domain(server_id)
            if self._power(domain) == RUNNING:
                domain.shutdown()

        await self._run(work, self._lasting)

    async def stop(self, server_id: str) -> None:
        """Power off; memory that was kept is dropped."""

        def work() -> None:
            domain = self._domain(server_id)
            if domain.isActive():
                domain.destroy()
            elif domain.hasManagedSaveImage():
                domain.managedSaveRemove()

        await self._run(work)

    async def reset(self, server_id: str) -> None:
        """The reset button."""
        await self._run(lambda: self._domain(server_id).reset())

    async def pause(self, server_id: str) -> None:
        """Stop the processors."""

        def work() -> None:
            domain = self._domain(server_id)
            if self._power(domain) == RUNNING:
                domain.suspend()

        await self._run(work)

    async def resume(self, server_id: str, disks: Sequence[Disk] = ()) -> None:
        """Let the processors go on. Memory was kept with a description, which says where things were then."""

        def work() -> None:
            domain = self._domain(server_id)
            power = self._power(domain)
            if power == PAUSED:
                domain.resume()
            elif power == SUSPENDED and domain.isActive():  # its guest sleeps by itself
                domain.pMWakeup()
            elif power == SUSPENDED:
                kept = domain.managedSaveGetXMLDesc(self._libvirt.VIR_DOMAIN_SAVE_IMAGE_XML_SECURE)
                now = as_now(kept, disks, self._files(server_id))
                if now is not None:
                    domain.managedSaveDefineXML(now)
                domain.create()

        await self._run(work)

    async def suspend(self, server_id: str) -> None:
        """Keep its memory and power off."""

        def work() -> None:
            domain = self._domain(server_id)
            if domain.isActive():
                domain.managedSave()

        await self._run(work, self._lasting)

    async def destroy(self, server_id: str) -> None:
        """Power off and forget, with all its files."""
        with contextlib.suppress(NotFound):
            await self._run(lambda: self._destroy(server_id))
        self._started_us.pop(server_id, None)
        files = self._files(server_id)
        await self._run(lambda: remove_files([*old_logs(files[0]), *files]))

    def _files(self, server_id: str) -> list[str]:
        """What a machine has beside its disks; its log comes first."""
        places = serial_log, config_drive_path, serial_socket, console_socket, variables_path
        return [place(self._around.directory, server_id) for place in places]

    def _destroy(self, server_id: str) -> None:
        libvirt, domain = self._libvirt, self._domain(server_id)
        if domain.isActive():
            domain.destroy()
        domain.undefineFlags(
            libvirt.VIR_DOMAIN_UNDEFINE_MANAGED_SAVE | libvirt.VIR_DOMAIN_UNDEFINE_NVRAM
        )

    # -- devices -------------------------------------------------------------------------------

    def _scope(self, domain: Any) -> int:
        """The definition, and the machine itself when it runs."""
        libvirt = self._libvirt
        live = libvirt.VIR_DOMAIN_AFFECT_LIVE if domain.isActive() else 0
        return int(libvirt.VIR_DOMAIN_AFFECT_CONFIG | live)

    async def _attach(self, server_id: str, kind: str, alias: str, xml: str) -> None:
        def work() -> None:
            domain = self._domain(server_id)
            if device_xml(domain.XMLDesc(), kind, alias) is None:
                domain.attachDeviceFlags(xml, self._scope(domain))

        await self._run(work)

    async def _detach(self, server_id: str, kind: str, alias: str) -> None:
        """Ask the guest to let go and wait for a while. Raises Unavailable when it has not."""

        def ask() -> bool:
            domain = self._domain(server_id)
            for flags, scope in self._scopes(domain):
                element = device_xml(domain.XMLDesc(flags), kind, alias)
                if element is not None:
                    domain.detachDeviceFlags(element, scope)
            return gone()

        def gone() -> bool:
            return device_xml(self._domain(server_id).XMLDesc(), kind, alias) is None

        if await self._run(ask):
            return
        for _ in range(int(UNPLUG_S / UNPLUG_LOOK_S)):
            await asyncio.sleep(UNPLUG_LOOK_S)
            if await self._run(gone):
                return
        raise Unavailable("StillPlugged", "the guest has not let go of the device yet")

    def _scopes(self, domain: Any) -> list[tuple[int, int]]:
        """Flags to look at a description, and to change it: first what will be, then what is."""
        libvirt = self._libvirt
        inactive = [(libvirt.VIR_DOMAIN_XML_INACTIVE, libvirt.VIR_DOMAIN_AFFECT_CONFIG)]
        return [*inactive, (0, libvirt.VIR_DOMAIN_AFFECT_LIVE)] if domain.isActive() else inactive

    async def attach_disk(self, server_id: str, disk: Disk) -> None:
        """Plug a disk in; one that is booted from can be plugged into a definition only as a whole."""
        plain = text_of(disk_element(msgspec.structs.replace(disk, boot_index=-1)))
        libvirt = self._libvirt

        def work() -> None:
            domain = self._domain(server_id)
            coming = domain.XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE)
            if device_xml(coming, "disk", disk.attachment_id) is None:
                self._open().defineXML(with_disk(coming, disk))
            if (
                domain.isActive()
                and device_xml(domain.XMLDesc(), "disk", disk.attachment_id) is None
            ):
                domain.attachDeviceFlags(plain, libvirt.VIR_DOMAIN_AFFECT_LIVE)

        await self._run(work)

    async def detach_disk(self, server_id: str, attachment_id: str) -> None:
        """Unplug it."""
        await self._detach(server_id, "disk", attachment_id)

    async def resize_disk(self, server_id: str, disk: Disk) -> None:
        """Tell the guest that a disk has grown.

        One that is off learns it at its next start.
        """

        def work() -> None:
            domain = self._domain(server_id)
            if domain.isActive():
                disk_resize.tell(
                    lambda command: libvirt_loader.monitor_command(domain, command), disk
                )

        await self._run(work)

    async def attach_interface(self, server_id: str, interface: Interface) -> None:
        """Plug an interface in."""
        xml = text_of(interface_element(interface))
        await self._attach(server_id, "interface", interface.port_id, xml)

    async def detach_interface(self, server_id: str, port_id: str) -> None:
        """Unplug it."""
        await self._detach(server_id, "interface", port_id)

    # -- what the guest says -------------------------------------------------------------------

    async def console_log(self, server_id: str) -> bytes:
        """The end of what it has written to its serial line."""
        path = serial_log(self._around.directory, server_id)

        def read() -> bytes:
            self._domain(server_id)
            return last_bytes([*old_logs(path), path], LOG_BYTES)

        return await self._run(read)

    async def console(self, server_id: str, kind: str) -> socket.socket:
        """QEMU's own server of the screen, or the serial line."""
        path = (serial_socket if kind == SERIAL else console_socket)(
            self._around.directory, server_id
        )

        def work() -> socket.socket:
            self._domain(server_id)
            return connected(path)

        return await self._run(work)

    async def screenshot(self, server_id: str) -> bytes:
        """The screen as a portable pixmap."""

        def work() -> bytes:
            stream = self._open().newStream()
            self._domain(server_id).screenshot(stream, 0)
            pieces: list[bytes] = []
            stream.recvAll(lambda _stream, data, _opaque: pieces.append(bytes(data)), None)
            stream.finish()
            return b"".join(pieces)

        return await self._run(work)

    async def set_password(self, server_id: str, user: str, password: str) -> None:
        """By the guest's agent."""

        def work() -> None:
            domain = self._domain(server_id)
            domain.agentSetResponseTimeout(AGENT_S)
            domain.setUserPassword(user, password, 0)

        await self._run(work, self._lasting)

    async def freeze(self, server_id: str) -> int:
        """Freeze the guest's file systems and return their number."""

        def work() -> int:
            domain = self._domain(server_id)
            domain.agentSetResponseTimeout(FREEZE_TIMEOUT_S)
            return int(domain.fsFreeze())

        return await self._run(work, self._lasting)

    async def thaw(self, server_id: str) -> int:
        """Thaw the guest's file systems and return how many were frozen."""

        def work() -> int:
            domain = self._domain(server_id)
            if self._power(domain) in {STOPPED, CRASHED}:
                return 0
            domain.agentSetResponseTimeout(THAW_TIMEOUT_S)
            return int(domain.fsThaw())

        return await self._run(work, self._lasting)

    async def diagnostics(self, server_id: str) -> dict[str, object]:
        """Counters, in the form of microversion 2.48."""

        def work() -> dict[str, object]:
            domain = self._domain(server_id)
            _, maximum_kib, used_kib, count, busy_ns = domain.info()
            devices = devices_of(domain.XMLDesc())
            power, active = self._power(domain), domain.isActive()
            disks = [target_of(domain.XMLDesc(), one) for one in devices.disks]
            stats = [domain.blockStats(disk) if active else (0, 0, 0, 0, 0) for disk in disks]
            return {
                "state": power if power in {RUNNING, PAUSED, CRASHED} else "shutdown",
                "driver": "libvirt",
                "hypervisor": self._around.kind,
                "hypervisor_os": "linux",
                "uptime": self._uptime_s(server_id) if active else 0,
                "config_drive": Path(config_drive_path(self._around.directory, server_id)).exists(),
                "num_cpus": count,
                "num_nics": len(devices.interfaces),
                "num_disks": len(devices.disks),
                "memory_details": {"maximum": maximum_kib // 1024, "used": used_kib // 1024},
                "cpu_details": [
                    {"id": number, "time": busy_ns // max(count, 1), "utilisation": None}
                    for number in range(count)
                ],
                "nic_details": [],
                "disk_details": [
                    {
                        "read_requests": row[0],
                        "read_bytes": row[1],
                        "write_requests": row[2],
                        "write_bytes": row[3],
                        "errors_count": row[4],
                    }
                    for row in stats
                ],
            }

        return await self._run(work)

    def _uptime_s(self, server_id: str) -> int:
        started_us = self._started_us.get(server_id, self._env.wall_us())
        return (self._env.wall_us() - started_us) // 1_000_000


def connected(path: str) -> socket.socket:
    """A connection to a machine's own server. Raises NotFound: a serial line speaks with one at a time, and nobody waits here for his turn."""
    connection = socket.socket(socket.AF_UNIX)
    connection.setblocking(False)
    try:
        connection.connect(path)
    except OSError as error:
        connection.close()
        raise NotFound("NoConsole", f"there is no console now: {error}") from None
    connection.setblocking(True)
    return connection


def last_bytes(paths: Iterable[str], size: int) -> bytes:
    """The end of what these files have, one after the other; those that are not there have nothing."""
    pieces: list[bytes] = []
    for path in paths:
        with contextlib.suppress(FileNotFoundError), Path(path).open("rb") as source:
            source.seek(max(0, source.seek(0, os.SEEK_END) - size))
            pieces.append(source.read(size))
    return b"".join(pieces)[-size:]


def remove_files(paths: Iterable[str]) -> None:
    """Those that are there."""
    for path in paths:
        Path(path).unlink(missing_ok=True)
