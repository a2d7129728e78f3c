"""In-memory hypervisor for tests, simulation and scale runs.

Operations complete immediately, and definitions that libvirt would reject are rejected.

`verbs` counts the operations, and `refused` lists the rejected ones. A test can make an operation
fail (`failing`) or make a guest ignore the power button (`ignores_shutdown`).
"""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from computed.agent.fake_migrator import FakeMigrator
from computed.contract import (
    CRASHED,
    PAUSED,
    RUNNING,
    STOPPED,
    SUSPENDED,
    VNC,
    Capacity,
    Disk,
    Domain,
    HostProblems,
    Interface,
    Observed,
)
from core.env import Env
from core.errors import NotFound, Refused, Unavailable

BOOT_LOG = "".join(f"[    0.{line:06}] fake machine {{name}}: line {line}\n" for line in range(20))


VNC_GREETING = b"RFB 003.008\n"
PROMPT = b"login: "

OFF_STATES = frozenset({STOPPED, CRASHED})
HOTPLUG_BUSES = frozenset({"virtio", "scsi", "usb"})  # Buses that support hot-plugging disks.


@dataclass
class FakeGuest:
    """A fake guest, with its definition for the next start and its current devices."""

    domain: Domain
    power: str = CRASHED  # Off without having been powered off. See `computed.contract`.
    disks: dict[str, Disk] = field(default_factory=dict)
    interfaces: dict[str, Interface] = field(default_factory=dict)
    started_us: int = 0
    log: str = ""
    boots: int = 0
    load: float = 0.05  # The fraction of its CPUs that the guest uses.
    boot_disks: tuple[str, ...] = ()  # The disks present at the last boot.
    # Passwords set through the guest agent.
    passwords: dict[str, str] = field(default_factory=dict)
    was_sent: bool = False  # The guest is off because it was live-migrated.
    frozen: bool = False  # The guest agent has frozen the file systems.
    consoles: list[socket.socket] = field(
        default_factory=list
    )  # The guest's ends of the opened consoles.

    def define(self, domain: Domain) -> None:
        """Change the definition, and also the current devices if the guest is off.

        Raises:
            Refused: The definition is invalid.
        """
        validate_domain(domain)
        self.domain = domain
        if self.power in OFF_STATES:
            self.disks = {disk.attachment_id: disk for disk in domain.disks}
            self.interfaces = {interface.port_id: interface for interface in domain.interfaces}


def validate_domain(domain: Domain) -> None:
    """Raise Refused for duplicate targets, aliases or boot orders, as libvirt does."""
    for attribute, names in (
        ("target", [disk.device for disk in domain.disks]),
        ("alias", [disk.attachment_id for disk in domain.disks]),
        ("alias", [interface.port_id for interface in domain.interfaces]),
        ("boot order", [disk.boot_index for disk in domain.disks if disk.boot_index >= 0]),
    ):
        for name, count in Counter[object](names).items():
            if count > 1:
                raise Refused("BadMachine", f"{attribute} '{name}' used for more than one device")


def with_disk(disks: Iterable[Disk], disk: Disk) -> tuple[Disk, ...]:
    """Return the disks with one added, shifting the boot order if its index is taken."""
    existing = tuple(disks)
    boot_index = disk.boot_index
    if boot_index >= 0 and any(other.boot_index == boot_index for other in existing):
        existing = tuple(
            replace(other, boot_index=other.boot_index + (other.boot_index >= boot_index))
            for other in existing
        )
    return (*existing, disk)


class FakeHypervisor:
    """In-memory implementation of `computed.contract.Hypervisor`.

    Hypervisors that share `peers` can transfer guests to each other.
    """

    def __init__(
        self, env: Env, capacity: Capacity, peers: dict[str, FakeMigrator] | None = None
    ) -> None:
        self._env = env
        self._capacity = replace(
            capacity, migration_address=f"{capacity.hostname}:0", cpu_vendor="fake"
        )
        self.machines: dict[str, FakeGuest] = {}
        peers = {} if peers is None else peers
        self.migrator = peers[capacity.hostname] = FakeMigrator(self.machines, peers)
        # Errors to raise, keyed by operation name.
        self.failing: dict[str, Unavailable | Refused] = {}
        self.ignores_shutdown: set[str] = set()
        self.refused: list[str] = []
        self.verbs: Counter[str] = Counter()

    def _guest_for(self, operation: str, server_id: str) -> FakeGuest:
        self._record_call(operation)
        guest = self.machines.get(server_id)
        if guest is None:
            raise NotFound("NoMachine", f"there is no guest for server {server_id}")
        return guest

    def _record_call(self, operation: str) -> None:
        if operation in self.failing:
            raise self.failing[operation]
        self.verbs[operation] += 1

    async def capacity(self) -> Capacity:
        return self._capacity

    async def observe(self) -> dict[str, Observed]:
        """Return the observed state of every guest."""
        return {
            server_id: Observed(
                server_id,
                guest.power,
                disks=tuple(guest.disks),
                interfaces=tuple(guest.interfaces),
                vnc_port=5900 if guest.power == RUNNING else 0,
                started_us=guest.started_us,
            )
            for server_id, guest in self.machines.items()
        }

    def problems(self) -> HostProblems:
        return HostProblems()

    async def define(self, domain: Domain) -> None:
        """Create or update a guest's definition."""
        self._record_call("define")
        guest = self.machines.get(domain.server_id) or FakeGuest(domain)
        self._define(guest, domain)
        self.machines[domain.server_id] = guest

    def _define(self, guest: FakeGuest, domain: Domain) -> None:
        try:
            guest.define(domain)
        except Refused as error:
            self.refused.append(f"{guest.domain.name}: {error.message}")
            raise

    async def start(self, server_id: str) -> None:
        """Power the guest on."""
        guest = self._guest_for("start", server_id)
        if guest.power in OFF_STATES:
            guest.power, guest.frozen, guest.was_sent = RUNNING, False, False
            guest.boots += 1
            guest.boot_disks = tuple(guest.disks)
            guest.started_us = self._env.wall_us()
            guest.log += BOOT_LOG.format(name=guest.domain.name)

    async def shutdown(self, server_id: str) -> None:
        """Press the power button, which stops the guest unless it is in `ignores_shutdown`."""
        guest = self._guest_for("shutdown", server_id)
        if guest.power == RUNNING and server_id not in self.ignores_shutdown:
            guest.power = STOPPED
            guest.define(guest.domain)

    async def stop(self, server_id: str) -> None:
        """Power the guest off."""
        guest = self._guest_for("stop", server_id)
        guest.power = STOPPED
        guest.define(guest.domain)

    async def reset(self, server_id: str) -> None:
        """Reset the guest."""
        guest = self._guest_for("reset", server_id)
        if guest.power in OFF_STATES:
            raise Unavailable("NotRunning", "the guest is powered off")
        guest.power = RUNNING
        guest.boots += 1

    async def pause(self, server_id: str) -> None:
        """Pause the guest's CPUs."""
        guest = self._guest_for("pause", server_id)
        if guest.power == RUNNING:
            guest.power = PAUSED

    async def resume(self, server_id: str, disks: Sequence[Disk] = ()) -> None:
        """Resume a paused or suspended guest."""
        guest = self._guest_for("resume", server_id)
        if guest.power == SUSPENDED:
            guest.disks |= {
                disk.attachment_id: disk for disk in disks if disk.attachment_id in guest.disks
            }
        if guest.power in {PAUSED, SUSPENDED}:
            guest.power = RUNNING

    async def suspend(self, server_id: str) -> None:
        """Save the guest's memory and power it off."""
        guest = self._guest_for("suspend", server_id)
        if guest.power in {RUNNING, PAUSED}:
            guest.power = SUSPENDED

    async def destroy(self, server_id: str) -> None:
        """Delete the guest."""
        self._record_call("destroy")
        self.machines.pop(server_id, None)

    async def attach_disk(self, server_id: str, disk: Disk) -> None:
        guest = self._guest_for("attach_disk", server_id)
        if disk.attachment_id in guest.disks:
            return
        if guest.power not in OFF_STATES and (disk.bus not in HOTPLUG_BUSES or disk.kind != "disk"):
            self.refused.append(f"{guest.domain.name}: cannot hotplug a {disk.bus} {disk.kind}")
            raise Refused("BadMachine", f"disk bus '{disk.bus}' cannot be hotplugged.")
        if all(other.attachment_id != disk.attachment_id for other in guest.domain.disks):
            disks = with_disk(guest.domain.disks, disk)
            self._define(guest, replace(guest.domain, disks=disks))
        guest.disks[disk.attachment_id] = disk

    async def detach_disk(self, server_id: str, attachment_id: str) -> None:
        guest = self._guest_for("detach_disk", server_id)
        remaining = tuple(
            disk for disk in guest.domain.disks if disk.attachment_id != attachment_id
        )
        guest.define(replace(guest.domain, disks=remaining))
        if attachment_id in guest.disks:
            self._check_can_unplug(guest)
            del guest.disks[attachment_id]

    def _check_can_unplug(self, guest: FakeGuest) -> None:
        """Raise Unavailable if the guest is paused, because it cannot release a device."""
        if guest.power == PAUSED:
            raise Unavailable("StillPlugged", "the guest has not released the device yet")

    async def resize_disk(self, server_id: str, disk: Disk) -> None:
        self._guest_for("resize_disk", server_id).disks[disk.attachment_id] = disk

    async def attach_interface(self, server_id: str, interface: Interface) -> None:
        guest = self._guest_for("attach_interface", server_id)
        existing = guest.domain.interfaces
        if all(other.port_id != interface.port_id for other in existing):
            self._define(guest, replace(guest.domain, interfaces=(*existing, interface)))
        guest.interfaces[interface.port_id] = interface

    async def detach_interface(self, server_id: str, port_id: str) -> None:
        guest = self._guest_for("detach_interface", server_id)
        remaining = tuple(
            interface for interface in guest.domain.interfaces if interface.port_id != port_id
        )
        guest.define(replace(guest.domain, interfaces=remaining))
        if port_id in guest.interfaces:
            self._check_can_unplug(guest)
            del guest.interfaces[port_id]

    async def console_log(self, server_id: str) -> bytes:
        return self._guest_for("console_log", server_id).log.encode()

    async def console(self, server_id: str, kind: str) -> socket.socket:
        """Open a console that sends a VNC greeting or a serial login prompt."""
        guest = self._guest_for("console", server_id)
        if guest.power != RUNNING:
            raise NotFound("NoConsole", "the console is not available")
        client_end, guest_end = socket.socketpair()
        guest_end.sendall(VNC_GREETING if kind == VNC else PROMPT)
        guest.consoles.append(guest_end)
        return client_end

    async def screenshot(self, server_id: str) -> bytes:
        """Return an image of one black pixel."""
        self._guest_for("screenshot", server_id)
        return b"P6\n1 1\n255\n\0\0\0"

    async def set_password(self, server_id: str, user: str, password: str) -> None:
        """Record a password if the guest is running and has a guest agent."""
        guest = self._guest_for("set_password", server_id)
        if not guest.domain.guest_agent or guest.power != RUNNING:
            raise Unavailable("NoAgent", "the guest agent does not respond")
        guest.passwords[user] = password

    async def freeze(self, server_id: str) -> int:
        """Freeze the guest's only file system."""
        guest = self._guest_for("freeze", server_id)
        if not guest.domain.guest_agent or guest.power != RUNNING:
            raise Unavailable("NoAgent", "the guest agent does not respond")
        guest.frozen = True
        return 1

    async def thaw(self, server_id: str) -> int:
        """Thaw the guest's only file system."""
        guest = self._guest_for("thaw", server_id)
        if guest.power in OFF_STATES:
            return 0
        if not guest.domain.guest_agent or guest.power != RUNNING:
            raise Unavailable("NoAgent", "the guest agent does not respond")
        was_frozen, guest.frozen = guest.frozen, False
        return int(was_frozen)

    async def diagnostics(self, server_id: str) -> dict[str, object]:
        """Return diagnostics in the format of microversion 2.48."""
        guest = self._guest_for("diagnostics", server_id)
        domain = guest.domain
        return {
            "state": guest.power if guest.power in {RUNNING, PAUSED} else "shutdown",
            "driver": "libvirt",
            "hypervisor": "fake",
            "hypervisor_os": "linux",
            "uptime": max(0, self._env.wall_us() - guest.started_us) // 1_000_000,
            "config_drive": bool(domain.config_drive),
            "num_cpus": domain.vcpus,
            "num_nics": len(guest.interfaces),
            "num_disks": len(guest.disks),
            "memory_details": {"maximum": domain.memory_mb, "used": domain.memory_mb},
            "cpu_details": [
                {"id": number, "time": 0, "utilisation": 0} for number in range(domain.vcpus)
            ],
            "nic_details": [
                {"mac_address": interface.mac, "rx_octets": 0, "rx_packets": 0, "tx_octets": 0}
                for interface in guest.interfaces.values()
            ],
            "disk_details": [
                {"read_bytes": 0, "read_requests": 0, "write_bytes": 0, "write_requests": 0}
                for _ in guest.disks
            ],
        }

    async def statistics(self) -> dict[str, dict[str, Any]]:
        """Return synthetic statistics, with CPU use set by `load` and light I/O."""
        self._record_call("statistics")
        return {name: self._statistics(guest) for name, guest in self.machines.items()}

    def _statistics(self, guest: FakeGuest) -> dict[str, Any]:
        domain = guest.domain
        sizes = {"vcpu.maximum": domain.vcpus, "balloon.maximum": domain.memory_mb * 1024}
        if guest.power in OFF_STATES or guest.power == SUSPENDED:
            return {"state.state": 5, **sizes}
        uptime_us = max(0, self._env.wall_us() - guest.started_us)
        used_ns = int(uptime_us * 1000 * guest.load)
        counters: dict[str, Any] = {
            "state.state": 3 if guest.power == PAUSED else 1,
            "cpu.time": used_ns * domain.vcpus,
            "vcpu.current": domain.vcpus,
            **{f"vcpu.{index}.time": used_ns for index in range(domain.vcpus)},
            **sizes,
            "balloon.current": domain.memory_mb * 1024,
            "balloon.rss": domain.memory_mb * 512,
            "block.count": len(guest.disks),
            "net.count": len(guest.interfaces),
        }
        for index, disk in enumerate(guest.disks.values()):
            requests = uptime_us // 1_000_000
            counters |= {
                f"block.{index}.name": disk.device,
                f"block.{index}.capacity": disk.size_bytes,
            }
            counters |= {f"block.{index}.{direction}.reqs": requests for direction in ("rd", "wr")}
            counters |= {
                f"block.{index}.{direction}.bytes": requests * 4096 for direction in ("rd", "wr")
            }
        for index, interface in enumerate(guest.interfaces.values()):
            counters |= {f"net.{index}.name": interface.tap}
            counters |= {
                f"net.{index}.{direction}.pkts": uptime_us // 1_000_000
                for direction in ("rx", "tx")
            }
            counters |= {
                f"net.{index}.{direction}.bytes": uptime_us // 10_000 for direction in ("rx", "tx")
            }
        return counters
