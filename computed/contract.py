"""Messages between the compute service and host agents, and the hypervisor API.

The agent long-polls for all servers of its host with `GET
/compute/host/HOST?seen=VERSION&wait_s=S`, which responds when the desired state differs from that
version. The agent compares it with the hypervisor's state, applies idempotent steps one at a time,
and reports with `POST /compute/host/HOST`.

The desired state is complete. An action that must happen only once, such as a reboot, is a command
with an ID, which the agent stores durably.

Deletion is explicit. A guest or device that appears in no list is reported but left alone, because
the service may have less information than the host. Both sides use the role `service`.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

import msgspec

RUNNING, STOPPED, PAUSED, SUSPENDED, ABSENT = "running", "stopped", "paused", "suspended", "absent"
VNC, SERIAL = "vnc", "serial"  # Console types.
CRASHED = "crashed"  # Observed only: powered off, but not by the guest or by this service.
FREEZE_TIMEOUT_S = 60  # The guest agent first writes all dirty pages to the disks.
THAW_TIMEOUT_S = 20


class Disk(msgspec.Struct, frozen=True):
    """A volume exported over NBD, through the local block daemon's Unix socket or TCP."""

    volume_id: str
    attachment_id: str
    device: str  # For example, vda.
    export: str
    unix_socket: str = ""
    host: str = ""
    port: int = 0
    size_bytes: int = 0
    read_only: bool = False
    boot_index: int = -1  # The disk with index 0 is the boot disk.
    bus: str = "virtio"
    kind: str = "disk"  # Either disk or cdrom.
    tag: str = ""
    serial_chars: int | None = None  # The serial number is this prefix of `volume_id`; None: all.


class Interface(msgspec.Struct, frozen=True):
    """A network port, whose tap device is created by the host's network agent."""

    port_id: str
    mac: str
    tap: str
    mtu: int = 0
    model: str = "virtio"
    tag: str = ""


class Domain(msgspec.Struct, frozen=True):
    """The virtual machine definition of a server."""

    server_id: str
    name: str  # For example, instance-00000001.
    memory_mb: int
    vcpus: int
    disks: tuple[Disk, ...] = ()
    interfaces: tuple[Interface, ...] = ()
    # Maps paths to Base64 contents. Empty means no config drive.
    config_drive: dict[str, str] = {}
    # Machine type from the image properties. Empty means the driver's default.
    machine: str = ""
    firmware: str = ""  # Set to uefi if the image requires it.
    # The image declares that the QEMU guest agent runs in the guest.
    guest_agent: bool = False
    project_id: str = ""
    user_id: str = ""
    display_name: str = ""
    flavor_name: str = ""
    # Maps a path to the path in `config_drive` that it duplicates.
    config_drive_copies: dict[str, str] = {}
    config_drive_bus: str = "ide"
    local_time: bool = False  # The real-time clock shows the host's local time instead of UTC.


class Command(msgspec.Struct, frozen=True):
    """An action that the agent must perform exactly once."""

    id: int  # Increases per server.
    # One of start, reboot (tries a graceful shutdown first), reset or resize_disk (`argument` is
    # the attachment ID).
    kind: str
    argument: str = ""


class Migration(msgspec.Struct, frozen=True):
    """A live migration in which a host takes part (see `computed.migration_protocol`)."""

    id: str
    source: str
    target: str
    address: str  # The target's `Capacity.migration_address`.
    phase: str
    # The source must keep the guest, or the target must discard a copy that it has not resumed.
    abort: bool = False
    force_complete: bool = False  # The source must pause the guest.
    timeout_s: int = 300  # Time allowed for copying the memory.


class MemoryProgress(msgspec.Struct, frozen=True):
    """The progress of a live migration, in bytes. Changed memory is processed again."""

    total: int = 0
    processed: int = 0
    remaining: int = 0


class MigrationReport(msgspec.Struct, frozen=True):
    """A host's state in a live migration."""

    id: str
    state: str
    fault: str = ""
    memory: MemoryProgress = MemoryProgress()


class DesiredServer(msgspec.Struct, frozen=True):
    """The desired state of one server on a host.

    If `domain` is None, the host must remove everything that belongs to the server.
    """

    server_id: str
    domain: Domain | None
    power: str = RUNNING
    commands: tuple[Command, ...] = msgspec.field(default=(), name="orders")
    stop_s: int = 60  # Time allowed for the guest to shut down.
    # IDs of attachments and ports that were desired earlier and must now be removed.
    gone: tuple[str, ...] = ()
    migration: Migration | None = None  # While this is set, all other changes wait.

    @property
    def device_ids(self) -> set[str]:
        """IDs of the desired attachments and ports."""
        if self.domain is None:
            return set()
        disks = {disk.attachment_id for disk in self.domain.disks}
        return disks | {interface.port_id for interface in self.domain.interfaces}


class DesiredHostState(msgspec.Struct, frozen=True):
    """The desired state of all servers on a host."""

    version: str
    host: str
    servers: tuple[DesiredServer, ...] = ()


class Observed(msgspec.Struct, frozen=True):
    """The observed state of one server."""

    server_id: str
    power: str
    # Highest ID of a completed command.
    command_done: int = msgspec.field(default=0, name="order_done")
    fault: str = ""  # Why the desired state cannot be reached. The agent keeps retrying.
    disks: tuple[str, ...] = ()  # IDs of the attachments plugged into the guest.
    interfaces: tuple[str, ...] = ()  # IDs of the ports plugged into the guest.
    vnc_port: int = 0
    started_us: int = 0  # Wall-clock time of the guest's first instruction.
    migration: MigrationReport | None = None


class FirmwareVariables(msgspec.Struct, frozen=True):
    """A guest's compressed UEFI variables, which are empty for a new guest."""

    variables: bytes = b""


class Capacity(msgspec.Struct, frozen=True):
    """The resources and capabilities of a host."""

    vcpus: int
    memory_mb: int
    disk_gb: int
    hypervisor_type: str  # QEMU, KVM or fake.
    hypervisor_version: int
    hostname: str
    host_ip: str = ""
    cpu_info: dict[str, str] = {}
    traits: tuple[str, ...] = ()
    migration_address: str = ""  # HOST:PORT for incoming live migrations; empty if unsupported.
    cpu_vendor: str = ""
    cpu_features: str = ""  # The features that guests can use, separated by spaces.


class HostReport(msgspec.Struct, frozen=True):
    """The complete observed state of a host.

    `version` is the version of the desired state at the time of the observation.
    """

    version: str
    capacity: Capacity
    servers: tuple[Observed, ...] = ()
    # Servers with an operation in progress, which may have appeared or disappeared since.
    busy: tuple[str, ...] = ()


class HostProblems(msgspec.Struct, frozen=True):
    """The IDs of the servers of a host that need an operator."""

    hung: list[str] = []  # QEMU does not respond.
    run_as_root: list[str] = []  # An earlier release has started QEMU.


class Migrator(Protocol):
    """Contract for the live migration of guests. Errors are those of `Hypervisor`."""

    def accept(
        self,
        domain: Domain,
        migration: Migration,
        on_hand_over: Callable[[], None],
        on_error: Callable[[Exception], None],
    ) -> AbstractAsyncContextManager[None]:
        """Accept a defined guest from the migration's source for the duration of the context.

        The guest arrives paused. `on_hand_over` is called once the source's copy has ended.
        `on_error` receives the reason if a request of the source is rejected.
        """
        ...

    async def send(self, server_id: str, migration: Migration) -> None:
        """Copy a guest to the target, where it stays paused, and end the local copy.

        Cancelling the call interrupts the transfer. Only `settle` gives the reliable outcome.
        The call may perform `hand_over` as soon as the local copy can no longer run.
        """
        ...

    async def progress(self, server_id: str) -> MemoryProgress:
        """Return the progress of a transfer, with a `total` of 0 if no memory is being copied."""
        ...

    async def settle(self, server_id: str) -> bool:
        """Abort any transfer, wait for its end, and return True if the guest was sent.

        A guest that was not sent may be left paused.
        """
        ...

    async def hand_over(self, server_id: str, migration: Migration) -> None:
        """Notify the target that a guest was sent, and send it the guest's console log."""
        ...

    async def activate(self, server_id: str, *, resume: bool) -> None:
        """Resume a paused guest if `resume` is set, announce it and let its disks reconnect.

        Do nothing if the guest is powered off or unknown.
        """
        ...


class Hypervisor(Protocol):
    """Contract for hypervisor drivers: libvirt and the in-memory fake.

    Every method is idempotent. Methods raise NotFound for an unknown server, except `destroy`,
    which succeeds. They raise Refused for an impossible operation and Unavailable if a retry may
    help.
    """

    @property
    def migrator(self) -> Migrator:
        """The live migration operations."""
        ...

    async def capacity(self) -> Capacity:
        """Return the host's resources and capabilities."""
        ...

    async def observe(self) -> dict[str, Observed]:
        """Return the observed state of this cloud's guests on the host, by server ID."""
        ...

    def problems(self) -> HostProblems:
        """Return the problems that the last call of `observe` found."""
        ...

    async def define(self, domain: Domain) -> None:
        """Create or update a guest's definition.

        A running guest keeps running, and the change takes effect at its next start.
        """
        ...

    async def start(self, server_id: str) -> None:
        """Power the guest on, unless it is already running."""
        ...

    async def shutdown(self, server_id: str) -> None:
        """Request a graceful shutdown from the guest."""
        ...

    async def stop(self, server_id: str) -> None:
        """Power the guest off immediately."""
        ...

    async def reset(self, server_id: str) -> None:
        """Hard-reset the guest."""
        ...

    async def pause(self, server_id: str) -> None:
        """Pause the guest's virtual CPUs."""
        ...

    async def resume(self, server_id: str, disks: Sequence[Disk] = ()) -> None:
        """Resume a paused or suspended guest.

        A suspended guest reconnects to `disks` at their current locations.
        """
        ...

    async def suspend(self, server_id: str) -> None:
        """Save the guest's memory to a file and power it off."""
        ...

    async def destroy(self, server_id: str) -> None:
        """Power the guest off and delete its definition and all its files."""
        ...

    async def attach_disk(self, server_id: str, disk: Disk) -> None:
        """Attach a disk to a running or stopped guest."""
        ...

    async def detach_disk(self, server_id: str, attachment_id: str) -> None:
        """Detach a disk and wait until the guest has released it."""
        ...

    async def resize_disk(self, server_id: str, disk: Disk) -> None:
        """Notify the guest that a disk has grown."""
        ...

    async def attach_interface(self, server_id: str, interface: Interface) -> None:
        """Attach a network interface to the guest."""
        ...

    async def detach_interface(self, server_id: str, port_id: str) -> None:
        """Detach a network interface from the guest."""
        ...

    async def console_log(self, server_id: str) -> bytes:
        """Return the last 1 MiB of the guest's serial console output."""
        ...

    async def console(self, server_id: str, kind: str) -> socket.socket:
        """Connect to the guest's SCREEN (VNC protocol, RFC 6143) or SERIAL console.

        Raises:
            NotFound: The guest is unknown or powered off.
        """
        ...

    async def screenshot(self, server_id: str) -> bytes:
        """Return a screenshot as a portable pixmap (PPM)."""
        ...

    async def set_password(self, server_id: str, user: str, password: str) -> None:
        """Set a user's password through the guest agent.

        Raises:
            Unavailable: The guest agent does not respond.
        """
        ...

    async def freeze(self, server_id: str) -> int:
        """Flush and freeze the guest's file systems through its agent; return their count.

        The guest may still freeze after an error, so the caller must thaw it in either case.

        Raises:
            Unavailable: The agent fails or does not respond.
        """
        ...

    async def thaw(self, server_id: str) -> int:
        """Thaw the guest's file systems and return how many were frozen.

        The count is 0 if the guest is powered off.

        Raises:
            Unavailable: The agent does not respond, or the guest is paused or suspended.
        """
        ...

    async def diagnostics(self, server_id: str) -> dict[str, object]:
        """Return the guest's counters in the format of Compute microversion 2.48."""
        ...

    async def statistics(self) -> dict[str, dict[str, Any]]:
        """Return the counters of all guests by server ID.

        The format is that of libvirt's `virConnectGetAllDomainStats`.

        The call does not wait for a busy guest, so some of its counters may be missing. A hung
        guest is omitted.
        """
        ...
