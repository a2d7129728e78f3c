"""Construction of a host's desired state, and its version, from server rows.

Anything that was sent to the host earlier and is no longer desired becomes an explicit removal
(`computed.hostsync.sent_state`).
"""

from __future__ import annotations

import base64
import hashlib
import logging
from collections.abc import Mapping

import msgspec

from computed.contract import (
    ABSENT,
    STOPPED,
    Command,
    DesiredHostState,
    DesiredServer,
    Disk,
    Domain,
    Interface,
    Migration,
)
from computed.db import live_migrations, servers
from computed.guest import drive_secrets, image_properties, metadata
from computed.guest.metadata import MetadataInputs
from computed.hostsync import sent_state
from computed.jobs import devices
from computed.service import Service
from computed.tables.server import DiskRow, NicRow, ServerRow
from core.sql.database import Connection

log = logging.getLogger("ringstack.compute")

GIB = 1 << 30


def disk_of(row: DiskRow, boot_index: int) -> Disk:
    """Convert a disk row that has connection details to a `Disk`."""
    data = row["connection"] or {}
    return Disk(
        volume_id=servers.volume_id_of(row),
        attachment_id=servers.attachment_id_of(row),
        device=row["device"].removeprefix("/dev/"),
        export=data.get("export", ""),
        unix_socket=data.get("unix_socket") or "",
        host=data.get("host") or "",
        port=data.get("port") or 0,
        size_bytes=row["size_gb"] * GIB,
        read_only=bool(data.get("read_only")),
        boot_index=boot_index,
        bus=row["bus"],
        kind=row["kind"],
        tag=row["tag"] or "",
        serial_chars=row["serial_chars"],
    )


def disks_of(server: ServerRow, disks: list[DiskRow]) -> tuple[Disk, ...]:
    """Return a guest's connected disks; during a rescue, the rescue disk boots."""
    rescue_id = server["rescue"]["disk_id"] if server["rescue"] else None
    usable = [row for row in disks if row["connection"] and row["attachment_id"]]
    if rescue_id is None:
        usable = [row for row in usable if row["source"] != "rescue"]
        return tuple(disk_of(row, row["boot_index"]) for row in usable)
    rescue_disks = [row for row in usable if row["id"] == rescue_id]
    others = [row for row in usable if row["id"] != rescue_id]
    return (*(disk_of(row, 0) for row in rescue_disks), *(disk_of(row, -1) for row in others))


def interface_of(row: NicRow, model: str) -> Interface:
    """Convert an interface row that has a port to an `Interface`."""
    port_id = row["port_id"]
    assert port_id is not None
    return Interface(port_id, row["mac"], "tap" + port_id[:11], row["mtu"], model, row["tag"] or "")


def domain_of(inputs: MetadataInputs) -> Domain:
    """Return the virtual machine definition of a server."""
    server, disks, nics, _ = inputs
    flavor, properties = server["flavor"], server["image"].get("properties", {})
    model = image_properties.interface_model(properties)
    drive, copies = _deduplicate(metadata.drive_files(inputs) if server["config_drive"] else {})
    return Domain(
        server_id=server["id"],
        name=f"instance-{server['number']:08x}",
        memory_mb=flavor["ram_mb"],
        vcpus=flavor["vcpus"],
        disks=disks_of(server, disks),
        interfaces=tuple(interface_of(row, model) for row in nics if row["port_id"] and row["mac"]),
        config_drive=drive,
        machine=image_properties.machine(properties),
        firmware="uefi" if image_properties.has_uefi(properties) else "",
        guest_agent=image_properties.has_agent(server),
        project_id=server["project_id"],
        user_id=server["user_id"],
        display_name=server["name"],
        flavor_name=flavor["name"],
        config_drive_copies=copies,
        config_drive_bus=image_properties.cdrom_bus(properties),
        local_time=image_properties.is_windows(properties),
    )


def _deduplicate(files: Mapping[str, bytes]) -> tuple[dict[str, str], dict[str, str]]:
    """Deduplicate config drive files, to keep the desired state that hosts poll small.

    A config drive repeats the user data for each metadata version.

    Returns:
        Two dicts. The first maps the path of each distinct file to its Base64 contents. The
        second maps the path of each duplicate to the path of the file with the same contents.
    """
    originals: dict[bytes, str] = {}
    copies: dict[str, str] = {}
    for path, data in files.items():
        if originals.setdefault(data, path) != path:
            copies[path] = originals[data]
    return {path: base64.b64encode(data).decode() for data, path in originals.items()}, copies


def lacks_root_disk(inputs: MetadataInputs) -> bool:
    """Return True if the server's boot disk is not connected yet.

    This happens when an action fails before it connects the disk.
    """
    roots = [disk for disk in inputs.disks if disk["boot_index"] == 0]
    return (
        not inputs.server["rescue"]
        and bool(roots)
        and not any(root["connection"] for root in roots)
    )


def desired_server(inputs: MetadataInputs) -> DesiredServer:
    """Return the desired state of one server on its host."""
    server = inputs.server
    if not server["present"]:
        return DesiredServer(server["id"], None, ABSENT)
    # Keep the guest stopped, because it would not retry after finding no boot disk.
    if lacks_root_disk(inputs):
        return DesiredServer(server["id"], domain_of(inputs), STOPPED, stop_s=0)
    commands = tuple(
        Command(command["id"], command["kind"], command.get("argument", ""))
        for command in server["commands"]
    )
    force_off = server["vm_state"] in {"rescued", "error"} or server["task_state"] == "rescuing"
    return DesiredServer(
        server["id"],
        domain_of(inputs),
        server["power"],
        commands,
        stop_s=0 if force_off else image_properties.shutdown_timeout_s(server),
    )


async def load_for_host(db: Connection, service: Service, host: str) -> DesiredHostState:
    """Return the desired state of all servers on a host.

    If one server's state cannot be built, that server is left unchanged and the others are
    unaffected.
    """
    server_rows = await servers.list_on_host(db, host)
    migrations: dict[str, Migration | None] = {}
    for migration in await live_migrations.list_on_host(db, host):
        server = await servers.get(db, migration["server_id"])
        migrations[server["id"]] = order = live_migrations.order_for(host, migration, server)
        if order is not None and server["host"] != host:
            server_rows.append(server)
    ids = [row["id"] for row in server_rows]
    disks: dict[str, list[DiskRow]] = {}
    nics: dict[str, list[NicRow]] = {}
    if ids:
        for disk in await servers.get_disks(db, *ids):
            disks.setdefault(disk["server_id"], []).append(disk)
        for nic in await servers.get_nics(db, *ids):
            nics.setdefault(nic["server_id"], []).append(nic)
    # Only config drives need subnets here; other guests query the metadata service.
    config_drive_nics = [
        nic for row in server_rows if row["config_drive"] for nic in nics.get(row["id"], ())
    ]
    addresses = (
        await devices.get_addresses(db, service, config_drive_nics) if config_drive_nics else {}
    )
    sent = await sent_state.load_for_host(db, host)
    desired: list[DesiredServer] = []
    for row in server_rows:
        row["drive_secrets"] = drive_secrets.decrypt(service, row)
        inputs = MetadataInputs(row, disks.get(row["id"], []), nics.get(row["id"], []), addresses)
        try:
            server_state = desired_server(inputs)
            desired.append(
                msgspec.structs.replace(server_state, migration=migrations.get(row["id"]))
            )
        except Exception:
            log.exception("the desired state for host %s omits server %s", host, row["id"])
            sent.pop(row["id"], None)  # Otherwise the server would be removed.
    server_states = sent_state.with_removals(desired, sent)
    version = hashlib.sha256(msgspec.json.encode(server_states)).hexdigest()[:32]
    completed = {row["id"]: row["observed_command"] for row in server_rows}
    return DesiredHostState(
        version,
        host,
        tuple(
            without_completed_commands(server_state, completed) for server_state in server_states
        ),
    )


def without_completed_commands(
    desired: DesiredServer, completed: Mapping[str, int]
) -> DesiredServer:
    """Return a server's desired state without its completed commands.

    A host that has lost its command log would otherwise repeat them.
    """
    pending = tuple(
        command for command in desired.commands if command.id > completed.get(desired.server_id, 0)
    )
    return (
        desired
        if pending == desired.commands
        else msgspec.structs.replace(desired, commands=pending)
    )


async def prepare_to_send(service: Service, host: str, known_version: str = "") -> DesiredHostState:
    """Return a host's desired state, after recording its new servers and devices as sent.

    The record lets a later desired state order their removal explicitly.

    A state that differs from the host's `known_version` and contains a live migration is read in
    the transaction that writes the record. A PostgreSQL server that is cut off can show a commit
    that a failover later discards, but cannot acknowledge a write. After a discarded order to send
    a guest, the service would restart that guest on the source while it runs on the target.
    """
    async with service.database.read() as db:
        desired = await load_for_host(db, service, host)
        has_unsent = await sent_state.has_unsent_items(db, desired)
    has_migration = any(server.migration for server in desired.servers)
    if has_unsent or (has_migration and desired.version != known_version):
        async with service.database.write() as db:
            if has_migration:  # A failover may have happened since the read.
                desired = await load_for_host(db, service, host)
            await sent_state.record_sent(db, service, desired)
    return desired
