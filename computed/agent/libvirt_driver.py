"""Implementation of `computed.contract.Hypervisor` on the cloud's private libvirtd.

Calls to libvirt block, so they run in threads. Each operation inspects the current state and does
only the missing steps, so it is idempotent. The attached devices are read from the domain (see
`domain_xml`).

A call that may wait for QEMU uses `run_on_guest`, so that a hung guest fails only its own calls.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from computed.agent import libvirt_loader, nbd_connection
from computed.agent.config_drive import write_config_drive
from computed.agent.domain_xml import (
    UEFI,
    HostSettings,
    config_drive_path,
    contained,
    device_xml,
    devices_of,
    disk_element,
    disk_sockets,
    domain_xml,
    guest_user,
    interface_element,
    is_contained,
    serial_log,
    serial_socket,
    serialize_xml,
    target_of,
    with_current_paths,
    with_disk,
)
from computed.agent.guest_files import (
    admit_to_disks,
    connect_console,
    guest_file_paths,
    last_bytes,
    remove_files,
)
from computed.agent.libvirt_migrator import LibvirtMigrator
from computed.agent.libvirt_session import LibvirtSession, enable_reconnect
from computed.agent.libvirtd import rotated_logs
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
    HostProblems,
    Interface,
    Observed,
)
from core.env import Env
from core.errors import NotFound, Refused, Unavailable
from core.runtime.system_packages import install_advice

log = logging.getLogger("ringstack.compute")

PROBE_EVERY_US = 10_000_000  # Interval between requests that test whether QEMU responds.
HUNG_MS = 15_000  # A QEMU process is hung if a request to its monitor takes this long.
STATISTICS_TIMEOUT_S = 10.0
GUEST_AGENT_TIMEOUT_S = 8  # Timeout for a response from the guest agent.
LOG_BYTES = 1 << 20
UNPLUG_TIMEOUT_S = 8.0
UNPLUG_POLL_S = 0.1


class _Inspection(NamedTuple):
    guest: Observed
    is_hung: bool = False
    is_root: bool = False


class LibvirtHypervisor:
    """The libvirt driver for the guests of one host. It connects on first use."""

    def __init__(self, env: Env, uri: str, host_settings: HostSettings, capacity: Capacity) -> None:
        self._env = env
        self._host_settings = host_settings
        self._capacity = capacity
        self._session = session = LibvirtSession(uri)
        self._libvirt = session.libvirt
        self._run, self._connect, self._domain = session.run, session.connect, session.domain
        self.migrator = LibvirtMigrator(session, host_settings.directory)
        self._started_us: dict[str, int] = {}
        self._on_guest = session.run_on_guest
        self._probes: dict[str, asyncio.Task[None]] = {}  # By server ID.
        self._probed_us = env.wall_us()
        self._root_ids: list[str] = []

    def close(self) -> None:
        """Close the libvirt connection. The guests keep running."""
        for probe in self._probes.values():
            probe.cancel()
        self._session.close()

    # -- Observation ------------------------------------------------------------------------------

    async def capacity(self) -> Capacity:
        """Return the host's capacity, including the hypervisor version."""
        version = await self._run(lambda: self._connect().getVersion())
        return Capacity(
            **{
                **{name: getattr(self._capacity, name) for name in Capacity.__struct_fields__},
                "hypervisor_version": int(version),
            }
        )

    async def observe(self) -> dict[str, Observed]:
        """Return the observed state of every guest, keyed by server ID."""

        def observe_domains() -> list[_Inspection]:
            inspections = []
            for domain in self._connect().listAllDomains():
                try:
                    inspections.append(self._inspect(domain))
                except self._libvirt.libvirtError as error:
                    if error.get_error_code() != self._libvirt.VIR_ERR_NO_DOMAIN:
                        # A guest that cannot be inspected must not be reported as absent.
                        raise
            return inspections

        inspections = {item.guest.server_id: item for item in await self._run(observe_domains)}
        hung_ids = {server_id for server_id, item in inspections.items() if item.is_hung}
        for server_id in sorted(hung_ids - self._session.hung_ids):
            log.warning("the QEMU process of server %s does not respond", server_id)
        self._session.hung_ids = hung_ids
        self._root_ids = [server_id for server_id, item in inspections.items() if item.is_root]
        observed = {server_id: item.guest for server_id, item in inspections.items()}
        if abs(self._env.wall_us() - self._probed_us) >= PROBE_EVERY_US:
            self._probed_us = self._env.wall_us()
            for server_id in observed.keys() - self._probes.keys():
                if observed[server_id].power in {RUNNING, PAUSED}:
                    self._probes[server_id] = asyncio.create_task(self._probe(server_id))
        return observed

    async def _probe(self, server_id: str) -> None:
        """Send QEMU a request. If it gets no response, libvirt shows its age to `_is_hung`."""
        try:
            await self._on_guest(server_id, lambda domain: domain.memoryStats())
        except (NotFound, Unavailable) as error:
            log.debug("could not probe server %s: %s", server_id, error.message)
        finally:
            del self._probes[server_id]

    def problems(self) -> HostProblems:
        """Return the problems that the last observation found."""
        return HostProblems(sorted(self._session.hung_ids), sorted(self._root_ids))

    async def statistics(self) -> dict[str, dict[str, Any]]:
        """Return the libvirt statistics of all guests, keyed by server ID."""
        libvirt = self._libvirt
        stat_groups = (
            libvirt.VIR_DOMAIN_STATS_STATE
            | libvirt.VIR_DOMAIN_STATS_CPU_TOTAL
            | libvirt.VIR_DOMAIN_STATS_BALLOON
            | libvirt.VIR_DOMAIN_STATS_VCPU
            | libvirt.VIR_DOMAIN_STATS_INTERFACE
            | libvirt.VIR_DOMAIN_STATS_BLOCK
        )
        nowait_flag = libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT

        statistics: dict[str, dict[str, Any]] = {}

        def query(domain: Any) -> Any:
            return self._connect().domainListGetStats([domain], stat_groups, nowait_flag)

        async def measure(server_id: str) -> None:
            try:
                async with asyncio.timeout(STATISTICS_TIMEOUT_S):
                    for _, stats in await self._on_guest(server_id, query):
                        statistics[server_id] = stats
            except (NotFound, Unavailable, TimeoutError) as error:
                log.info("could not measure server %s: %r", server_id, error)

        await asyncio.gather(*map(measure, await self._run(self._server_ids)))
        return statistics

    def _server_ids(self) -> list[str]:
        return [domain.UUIDString() for domain in self._connect().listAllDomains()]

    def _inspect(self, domain: Any) -> _Inspection:
        server_id, xml = domain.UUIDString(), domain.XMLDesc()
        devices, power = devices_of(xml), self._power_state(domain)
        guest = Observed(
            server_id,
            power,
            disks=devices.disks,
            interfaces=devices.interfaces,
            started_us=self._started_us.get(server_id, 0),
        )
        if power not in {RUNNING, PAUSED}:
            return _Inspection(guest)
        try:  # An export that was closed and opened again has lost the guest's permission.
            admit_to_disks(server_id, disk_sockets(xml))
        except OSError as error:
            log.warning("server %s may be unable to reconnect to a disk: %s", server_id, error)
        return _Inspection(guest, self._is_hung(domain), not is_contained(xml))

    def _is_hung(self, domain: Any) -> bool:
        try:
            state, _, duration_ms = domain.controlInfo()
        except self._libvirt.libvirtError as error:
            if error.get_error_code() != self._libvirt.VIR_ERR_OPERATION_INVALID:
                raise
            return False  # The guest has just stopped.
        return bool(state == self._libvirt.VIR_DOMAIN_CONTROL_OCCUPIED and duration_ms >= HUNG_MS)

    def _power_state(self, domain: Any) -> str:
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
        # Any other reason, such as a power cut, memory exhaustion or a libvirtd exit, counts as a
        # crash.
        deliberate_reasons = (
            libvirt.VIR_DOMAIN_SHUTOFF_SHUTDOWN,
            libvirt.VIR_DOMAIN_SHUTOFF_DESTROYED,
        )
        return (
            STOPPED
            if state == libvirt.VIR_DOMAIN_SHUTOFF and reason in deliberate_reasons
            else CRASHED
        )

    # -- Power ------------------------------------------------------------------------------------

    async def define(self, domain: Domain) -> None:
        """Create or update a guest's definition and config drive."""
        directory = self._host_settings.directory
        if domain.config_drive:
            path = config_drive_path(directory, domain.server_id)
            copies = domain.config_drive_copies.items()
            files = domain.config_drive | {copy: domain.config_drive[name] for copy, name in copies}
            await self._run(lambda: write_config_drive(Path(path), files))
        xml = domain_xml(domain, self._host_settings)

        def call() -> None:
            if domain.firmware == UEFI and not Path(self._host_settings.uefi.code).exists():
                text = (
                    f"this host has no UEFI firmware for guests: {install_advice('ovmf')}, "
                    "and restart the node"
                )
                raise Refused("NoFirmware", text)
            for other_id in set(self._server_ids()) - {domain.server_id}:
                if guest_user(other_id) == guest_user(domain.server_id):
                    text = "another guest of this host has the same user ID; use another host"
                    raise Refused("UserInUse", text)
            self._connect().defineXML(xml)

        await self._run(call)

    async def start(self, server_id: str) -> None:
        """Power the guest on if it is off."""

        def call(domain: Any) -> None:
            if not domain.isActive():
                admit_to_disks(server_id, disk_sockets(domain.XMLDesc()))
                domain.createWithFlags(self._libvirt.VIR_DOMAIN_START_PAUSED)
                self._started_us[server_id] = self._env.wall_us()
                _unpause(domain)

        await self._on_guest(server_id, call)

    async def shutdown(self, server_id: str) -> None:
        """Request a graceful shutdown of the guest."""

        def call(domain: Any) -> None:
            if self._power_state(domain) == RUNNING:
                domain.shutdown()

        await self._on_guest(server_id, call)

    async def stop(self, server_id: str) -> None:
        """Power the guest off and discard any saved memory."""

        def call() -> None:
            domain = self._domain(server_id)
            if domain.isActive():
                domain.destroy()
            elif domain.hasManagedSaveImage():
                domain.managedSaveRemove()

        await self._run(call)  # libvirt ends QEMU with signals, so this works on a hung guest.
        self._session.hung_ids.discard(server_id)

    async def reset(self, server_id: str) -> None:
        """Reset the guest."""
        await self._on_guest(server_id, lambda domain: domain.reset())

    async def pause(self, server_id: str) -> None:
        """Pause the guest's CPUs."""

        def call(domain: Any) -> None:
            if self._power_state(domain) == RUNNING:
                domain.suspend()

        await self._on_guest(server_id, call)

    async def resume(self, server_id: str, disks: Sequence[Disk] = ()) -> None:
        """Resume a paused or suspended guest.

        The domain XML stored with saved memory may have stale paths or lack the guest's user, so it
        is updated first.
        """

        def call(domain: Any) -> None:
            power = self._power_state(domain)
            if power == PAUSED:
                _unpause(domain)
            elif power == SUSPENDED and domain.isActive():  # The guest initiated the suspend.
                domain.pMWakeup()
            elif power == SUSPENDED:
                saved_xml = domain.managedSaveGetXMLDesc(
                    self._libvirt.VIR_DOMAIN_SAVE_IMAGE_XML_SECURE
                )
                files = guest_file_paths(self._host_settings.directory, server_id)
                updated_xml = contained(with_current_paths(saved_xml, disks, files) or saved_xml)
                domain.managedSaveDefineXML(updated_xml)
                admit_to_disks(server_id, disk_sockets(updated_xml))
                domain.createWithFlags(self._libvirt.VIR_DOMAIN_START_PAUSED)
                _unpause(domain)

        await self._on_guest(server_id, call)

    async def suspend(self, server_id: str) -> None:
        """Save the guest's memory and power it off."""

        def call(domain: Any) -> None:
            if domain.isActive():
                domain.managedSave()

        await self._on_guest(server_id, call)

    async def destroy(self, server_id: str) -> None:
        """Power the guest off, undefine it and delete its files."""
        with contextlib.suppress(NotFound):
            await self._run(lambda: self._destroy(server_id))
        self._started_us.pop(server_id, None)
        files = guest_file_paths(self._host_settings.directory, server_id)
        await self._run(lambda: remove_files([*rotated_logs(files[0]), *files]))

    def _destroy(self, server_id: str) -> None:
        libvirt, domain = self._libvirt, self._domain(server_id)
        if domain.isActive():
            domain.destroy()
        domain.undefineFlags(
            libvirt.VIR_DOMAIN_UNDEFINE_MANAGED_SAVE | libvirt.VIR_DOMAIN_UNDEFINE_NVRAM
        )

    # -- Devices ----------------------------------------------------------------------------------

    def _affect_flags(self, domain: Any) -> int:
        """Return flags that affect the definition and, if it runs, the live guest."""
        libvirt = self._libvirt
        live = libvirt.VIR_DOMAIN_AFFECT_LIVE if domain.isActive() else 0
        return int(libvirt.VIR_DOMAIN_AFFECT_CONFIG | live)

    async def _attach(self, server_id: str, kind: str, alias: str, xml: str) -> None:
        def call(domain: Any) -> None:
            if device_xml(domain.XMLDesc(), kind, alias) is None:
                domain.attachDeviceFlags(xml, self._affect_flags(domain))

        await self._on_guest(server_id, call)

    async def _detach(self, server_id: str, kind: str, alias: str) -> None:
        """Request a device unplug and wait up to `UNPLUG_TIMEOUT_S` seconds for it.

        Raises:
            Unavailable: The guest has not released the device.
        """

        def request_detach(domain: Any) -> bool:
            for flags, scope in self._flags_per_scope(domain):
                element = device_xml(domain.XMLDesc(flags), kind, alias)
                if element is not None:
                    domain.detachDeviceFlags(element, scope)
            return is_detached()

        def is_detached() -> bool:
            return device_xml(self._domain(server_id).XMLDesc(), kind, alias) is None

        if await self._on_guest(server_id, request_detach):
            return
        for _ in range(int(UNPLUG_TIMEOUT_S / UNPLUG_POLL_S)):
            await asyncio.sleep(UNPLUG_POLL_S)
            if await self._run(is_detached):
                return
        raise Unavailable("StillPlugged", "the guest has not released the device yet")

    def _flags_per_scope(self, domain: Any) -> list[tuple[int, int]]:
        """Return libvirt flags for the stored definition and, if it runs, for the live guest.

        Each pair holds the flags for reading the XML and the flags for changing a device.
        """
        libvirt = self._libvirt
        inactive = [(libvirt.VIR_DOMAIN_XML_INACTIVE, libvirt.VIR_DOMAIN_AFFECT_CONFIG)]
        return [*inactive, (0, libvirt.VIR_DOMAIN_AFFECT_LIVE)] if domain.isActive() else inactive

    async def attach_disk(self, server_id: str, disk: Disk) -> None:
        """Attach a disk to the definition and to the running guest.

        The whole domain is redefined, because a boot disk cannot be added to a definition
        individually.
        """
        hotplug_xml = serialize_xml(disk_element(msgspec.structs.replace(disk, boot_index=-1)))
        libvirt = self._libvirt

        def call(domain: Any) -> None:
            inactive_xml = domain.XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE)
            if device_xml(inactive_xml, "disk", disk.attachment_id) is None:
                self._connect().defineXML(with_disk(inactive_xml, disk))
            if (
                domain.isActive()
                and device_xml(domain.XMLDesc(), "disk", disk.attachment_id) is None
            ):
                admit_to_disks(server_id, [disk.unix_socket])
                domain.attachDeviceFlags(hotplug_xml, libvirt.VIR_DOMAIN_AFFECT_LIVE)
                enable_reconnect(domain, disk.attachment_id)

        await self._on_guest(server_id, call)

    async def detach_disk(self, server_id: str, attachment_id: str) -> None:
        await self._detach(server_id, "disk", attachment_id)

    async def resize_disk(self, server_id: str, disk: Disk) -> None:
        """Notify a running guest that a disk has grown.

        A stopped guest sees the new size at its next start.
        """

        def call(domain: Any) -> None:
            if domain.isActive():
                nbd_connection.notify_guest(partial(libvirt_loader.monitor_command, domain), disk)

        await self._on_guest(server_id, call)

    async def attach_interface(self, server_id: str, interface: Interface) -> None:
        xml = serialize_xml(interface_element(interface))
        await self._attach(server_id, "interface", interface.port_id, xml)

    async def detach_interface(self, server_id: str, port_id: str) -> None:
        await self._detach(server_id, "interface", port_id)

    # -- Consoles and guest agent -----------------------------------------------------------------

    async def console_log(self, server_id: str) -> bytes:
        """Return the last `LOG_BYTES` bytes of the guest's serial console log."""
        path = serial_log(self._host_settings.directory, server_id)

        def read() -> bytes:
            self._domain(server_id)
            return last_bytes([*rotated_logs(path), path], LOG_BYTES)

        return await self._run(read)

    async def console(self, server_id: str, kind: str) -> socket.socket:
        """Connect to the guest's VNC server or serial console."""

        def connect_serial() -> socket.socket:
            self._domain(server_id)
            return connect_console(serial_socket(self._host_settings.directory, server_id))

        def connect_screen(domain: Any) -> socket.socket:
            if not domain.isActive():
                raise NotFound("NoConsole", "the console is not available: the guest is off")
            # QEMU could replace its socket with a link, so libvirt passes it a connection.
            return socket.socket(fileno=domain.openGraphicsFD(0))

        if kind == SERIAL:
            return await self._run(connect_serial)
        return await self._on_guest(server_id, connect_screen)

    async def screenshot(self, server_id: str) -> bytes:
        """Return a screenshot in PPM format."""

        def call(domain: Any) -> bytes:
            stream = self._connect().newStream()
            domain.screenshot(stream, 0)
            chunks: list[bytes] = []
            stream.recvAll(lambda _stream, data, _opaque: chunks.append(bytes(data)), None)
            stream.finish()
            return b"".join(chunks)

        return await self._on_guest(server_id, call)

    async def set_password(self, server_id: str, user: str, password: str) -> None:
        """Set a user's password through the guest agent."""

        def call(domain: Any) -> None:
            domain.agentSetResponseTimeout(GUEST_AGENT_TIMEOUT_S)
            domain.setUserPassword(user, password, 0)

        await self._on_guest(server_id, call)

    async def freeze(self, server_id: str) -> int:
        """Freeze the guest's file systems and return their number."""

        def call(domain: Any) -> int:
            domain.agentSetResponseTimeout(FREEZE_TIMEOUT_S)
            return int(domain.fsFreeze())

        return await self._on_guest(server_id, call)

    async def thaw(self, server_id: str) -> int:
        """Thaw the guest's file systems and return how many were frozen."""

        def call(domain: Any) -> int:
            if self._power_state(domain) in {STOPPED, CRASHED}:
                return 0
            domain.agentSetResponseTimeout(THAW_TIMEOUT_S)
            return int(domain.fsThaw())

        return await self._on_guest(server_id, call)

    async def diagnostics(self, server_id: str) -> dict[str, object]:
        """Return diagnostics in the format of microversion 2.48."""

        def call(domain: Any) -> dict[str, object]:
            _, maximum_kib, used_kib, count, busy_ns = domain.info()
            devices = devices_of(domain.XMLDesc())
            power, active = self._power_state(domain), domain.isActive()
            disks = [target_of(domain.XMLDesc(), attachment_id) for attachment_id in devices.disks]
            stats = [domain.blockStats(disk) if active else (0, 0, 0, 0, 0) for disk in disks]
            return {
                "state": power if power in {RUNNING, PAUSED, CRASHED} else "shutdown",
                "driver": "libvirt",
                "hypervisor": self._host_settings.virt_type,
                "hypervisor_os": "linux",
                "uptime": self._uptime_s(server_id) if active else 0,
                "config_drive": Path(
                    config_drive_path(self._host_settings.directory, server_id)
                ).exists(),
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

        return await self._on_guest(server_id, call)

    def _uptime_s(self, server_id: str) -> int:
        started_us = self._started_us.get(server_id, self._env.wall_us())
        return (self._env.wall_us() - started_us) // 1_000_000


def _unpause(domain: Any) -> None:
    """Prepare the disks of a paused guest, and then run it.

    A failure leaves the guest paused, so the agent's next plan resumes it and repeats both steps.
    """
    enable_reconnect(domain)
    domain.resume()
