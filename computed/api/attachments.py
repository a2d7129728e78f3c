"""APIs that attach volumes and network interfaces to existing servers.

The paths are `/servers/{id}/os-volume_attachments` and `/servers/{id}/os-interface`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Required, TypedDict

from computed import states
from computed.access import get_authorized_server
from computed.api import listing
from computed.api.paths import with_project_variants
from computed.create import block_device_mappings, nic_request
from computed.create import request as create_request
from computed.db import servers
from computed.db.servers import ActionStart
from computed.fault import resource_not_found
from computed.jobs import devices, hotplug
from computed.schemas import NonEmptyText, Tag
from computed.server_schemas import RequestedNetwork
from computed.service import Service
from computed.tables.server import DiskRow, NicRow, ServerRow
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import Flag, IpAddress, Uuid
from core.api.route import Route
from core.api.validation import closed, length, matches, since, wrapped
from core.errors import NotFound, Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import slice_page
from networkd.port_api import Port

API = "os_compute_api:"


@closed
class NewVolumeAttachment(TypedDict, total=False):
    """The attributes of a new volume attachment."""

    volumeId: Required[Uuid]
    device: Annotated[NonEmptyText, matches(r"(/dev/)?[a-z0-9/]+")] | None
    tag: Annotated[Tag, since((2, 49))]
    delete_on_termination: Annotated[Flag, since((2, 79))]


@closed
class VolumeAttachmentChanges(TypedDict, total=False):
    """An attachment in an update, of which only `delete_on_termination` can change."""

    volumeId: Required[Uuid]
    delete_on_termination: Flag
    device: Any
    serverId: Uuid
    tag: Any
    id: Uuid


ATTACH_VOLUME_BODY = wrapped("volumeAttachment", NewVolumeAttachment)
UPDATE_ATTACHMENT_BODY = wrapped("volumeAttachment", VolumeAttachmentChanges)


class FixedIp(TypedDict):
    """The requested address of a new interface."""

    ip_address: IpAddress


@closed
class NewInterface(TypedDict, total=False):
    """The attributes of a new interface."""

    net_id: Uuid
    port_id: Uuid
    fixed_ips: Annotated[list[FixedIp], length(1, 1)]
    tag: Annotated[Tag, since((2, 49))]


ATTACH_INTERFACE_BODY = wrapped("interfaceAttachment", NewInterface)


def render_volume_attachment(call: ApiRequest, row: DiskRow) -> JsonObject:
    """Return the API representation of a volume attachment."""
    version = call.microversion
    body: JsonObject = {
        "volumeId": row["volume_id"],
        "serverId": row["server_id"],
        "device": f"/dev/{row['device']}",
    }
    if version < (2, 89):
        body["id"] = row["volume_id"]
    if version >= (2, 70):
        body["tag"] = row["tag"]
    if version >= (2, 79):
        body["delete_on_termination"] = row["delete_with_server"]
    if version >= (2, 89):
        body["attachment_id"] = row["attachment_id"]
        body["bdm_uuid"] = row["id"]
    return body


class VolumeAttachments:
    """Handlers for a server's volume attachments."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        base_path = "/servers/{server_id}/os-volume_attachments"
        item_path, rule = f"{base_path}/{{volume_id}}", f"{API}os-volumes-attachments"
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:index", self.list),
                Route("POST", base_path, f"{rule}:create", self.attach, 200, ATTACH_VOLUME_BODY),
                Route("GET", item_path, f"{rule}:show", self.show),
                Route("PUT", item_path, f"{rule}:update", self.update, 202, UPDATE_ATTACHMENT_BODY),
                Route("DELETE", item_path, f"{rule}:delete", self.detach, 202),
            ]
        )

    async def _disks(self, db: Connection, row: ServerRow) -> list[DiskRow]:
        disk_rows = await servers.get_disks(db, row["id"])
        return [disk for disk in disk_rows if not disk["hidden"] and disk["volume_id"]]

    async def _disk(self, db: Connection, call: ApiRequest, row: ServerRow) -> DiskRow:
        volume_id = call.variables["volume_id"]
        for disk in await self._disks(db, row):
            if disk["volume_id"] == volume_id:
                return disk
        raise Fault(404, f"Instance {row['id']} is not attached to volume {volume_id[:80]}.")

    async def list(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            row = await get_authorized_server(db, call)
            disk_rows = await self._disks(db, row)
        disk_rows = slice_page(disk_rows, listing.offset_request(call), str).rows
        return {"volumeAttachments": [render_volume_attachment(call, disk) for disk in disk_rows]}

    async def show(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            row = await get_authorized_server(db, call)
            return {
                "volumeAttachment": render_volume_attachment(call, await self._disk(db, call, row))
            }

    async def attach(self, call: ApiRequest) -> ApiResponse:
        """Reserve the volume and start the job that attaches it on the host."""
        fields = call.body_as(NewVolumeAttachment)
        async with self._database.write() as db:
            disk = await self._attach(db, call, fields)
        self._service.wake()
        return ApiResponse({"volumeAttachment": render_volume_attachment(call, disk)})

    async def _attach(
        self, db: Connection, call: ApiRequest, fields: NewVolumeAttachment
    ) -> DiskRow:
        """Create the disk row, the volume attachment and the job atomically."""
        row = await get_authorized_server(db, call)
        servers.check_unlocked(call, row)
        servers.check_state(row, "attach_volume")
        shelved = row["vm_state"] in {states.SHELVED, states.OFFLOADED}
        if shelved and call.microversion < (2, 20):
            raise conflict(
                f"Cannot 'attach_volume' instance {row['id']} while it is in vm_state "
                f"{row['vm_state']}"
            )
        disk_rows = await servers.get_disks(db, row["id"])
        if any(disk["volume_id"] == fields["volumeId"] for disk in disk_rows):
            raise bad_request(
                f"Invalid volume: volume {fields['volumeId']} is already attached to instance "
                f"{row['id']}"
            )
        disk = await self._new_disk(db, call, row, disk_rows, fields)
        await rows.insert(db, servers.DISKS, disk)
        try:
            disk = await devices.claim_disk(db, self._service, row, disk)
        except Refused as error:
            raise bad_request(error.message) from None
        action = ActionStart("attach_volume", "disk.attach", row["task_state"])
        await servers.start_action(db, self._service, call, row, action, part_id=disk["id"])
        return disk

    async def _new_disk(
        self,
        db: Connection,
        call: ApiRequest,
        row: ServerRow,
        disk_rows: Sequence[DiskRow],
        fields: NewVolumeAttachment,
    ) -> DiskRow:
        volume_id = fields["volumeId"]
        try:
            volume = await self._service.volumes.volume(db, call, volume_id)
        except NotFound:
            raise Fault(404, f"Volume {volume_id} could not be found.") from None
        if volume.multiattach and call.microversion < (2, 60) and volume.status == "in-use":
            raise bad_request(
                "Multiattach volumes are only supported starting with compute API version 2.60"
            )
        if volume.status != "available" and not (volume.multiattach and volume.status == "in-use"):
            raise bad_request(
                f"Invalid input received: Invalid volume: Volume {volume_id} status must be "
                f"available, but it is {volume.status}."
            )
        used_devices = {disk["device"] for disk in disk_rows}
        # Validate the requested device name but ignore it, as other virtio drivers do, because
        # guests name their own disks.
        block_device_mappings.parse_device_name(fields.get("device"))
        disk = create_request.disk_row(
            self._service,
            "volume",
            volume_id,
            volume_id=volume_id,
            size_gb=volume.size_gb,
            device=create_request.next_device_name(used_devices),
            tag=fields.get("tag"),
            delete_with_server=fields.get("delete_on_termination", False),
            position=len(disk_rows),
        )
        return disk | {"server_id": row["id"]}

    async def update(self, call: ApiRequest) -> None:
        """Set `delete_on_termination` (2.85). Swapping volumes is not implemented."""
        fields = call.body_as(VolumeAttachmentChanges)
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            disk = await self._disk(db, call, row)
            if fields["volumeId"] != disk["volume_id"]:
                call.allow(f"{API}os-volumes-attachments:swap")
                raise Fault(501, "Swapping a volume is not supported.")
            if call.microversion < (2, 85):
                raise bad_request("The old and new volume must be different.")
            delete_with_server = fields.get("delete_on_termination", False)
            await rows.update(
                db, servers.DISKS, disk["id"], {"delete_with_server": delete_with_server}
            )

    async def detach(self, call: ApiRequest) -> None:
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            servers.check_unlocked(call, row)
            servers.check_state(row, "detach_volume")
            disk = await self._disk(db, call, row)
            if disk["boot_index"] == 0:
                raise Fault(403, f"Can't detach root device volume {disk['volume_id']}")
            await hotplug.cancel_pending_attach(db, self._service, row["id"], disk["id"])
            action = ActionStart("detach_volume", "disk.detach", row["task_state"])
            await servers.start_action(db, self._service, call, row, action, part_id=disk["id"])
        self._service.wake()


def render_interface(call: ApiRequest, row: NicRow, port: Port | None) -> JsonObject:
    """Return the API representation of an interface attachment."""
    fixed = () if port is None else port.addresses
    body: JsonObject = {
        "net_id": row["network_id"],
        "port_id": row["port_id"],
        "mac_addr": row["mac"] or (port.mac if port else ""),
        "port_state": port.status if port else "DOWN",
        "fixed_ips": [{"subnet_id": subnet, "ip_address": address} for subnet, address in fixed],
    }
    if call.microversion >= (2, 70):
        body["tag"] = row["tag"]
    return body


class Interfaces:
    """Handlers for a server's network interfaces."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._database = service.database

    def routes(self) -> list[Route]:
        base_path = "/servers/{server_id}/os-interface"
        item_path, rule = f"{base_path}/{{port_id}}", f"{API}os-attach-interfaces"
        return with_project_variants(
            [
                Route("GET", base_path, f"{rule}:list", self.list),
                Route("POST", base_path, f"{rule}:create", self.attach, 200, ATTACH_INTERFACE_BODY),
                Route("GET", item_path, f"{rule}:show", self.show),
                Route("DELETE", item_path, f"{rule}:delete", self.detach, 202),
            ]
        )

    async def list(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            row = await get_authorized_server(db, call)
            nics = await servers.get_nics(db, row["id"])
            ports = await devices.get_ports(db, self._service, nics)
        rendered = [
            render_interface(call, nic, ports.get(nic["port_id"])) for nic in nics if nic["port_id"]
        ]
        return {"interfaceAttachments": rendered}

    async def _nic(self, db: Connection, call: ApiRequest, row: ServerRow) -> NicRow:
        port_id = call.variables["port_id"]
        for nic in await servers.get_nics(db, row["id"]):
            if nic["port_id"] == port_id:
                return nic
        raise resource_not_found("Port", port_id)

    async def show(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            row = await get_authorized_server(db, call)
            nic, port_id = await self._nic(db, call, row), call.variables["port_id"]
            try:
                port = await self._service.networks.port(db, self._service.context(), port_id)
            except NotFound:
                raise resource_not_found("Port", port_id) from None
        return {"interfaceAttachment": render_interface(call, nic, port)}

    async def attach(self, call: ApiRequest) -> JsonObject:
        """Create or claim a port and start the job that attaches it on the host."""
        fields = call.body_as(NewInterface)
        if fields.get("net_id") and fields.get("port_id"):
            raise bad_request("Must not input both network_id and port_id")
        if fields.get("fixed_ips") and not fields.get("net_id"):
            raise bad_request("Must input network_id when request IP address")
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            servers.check_unlocked(call, row)
            servers.check_state(row, "attach_interface")
            servers.check_on_host(row)
            nic_rows = await servers.get_nics(db, row["id"])
            nic = await self._requested_nic(db, call, row, fields)
            nic |= {"server_id": row["id"], "position": len(nic_rows), "tag": fields.get("tag")}
            await rows.insert(db, servers.NICS, nic)
            try:
                port = await devices.claim_nic(db, self._service, row, nic)
            except Refused as error:
                raise bad_request(error.message) from None
            nic |= {"port_id": port.id, "mac": port.mac, "network_id": port.network_id}
            action = ActionStart("attach_interface", "nic.attach", row["task_state"], 120)
            await servers.start_action(db, self._service, call, row, action, part_id=nic["id"])
        self._service.wake()
        return {"interfaceAttachment": render_interface(call, nic, port)}

    async def _requested_nic(
        self, db: Connection, call: ApiRequest, row: ServerRow, fields: NewInterface
    ) -> NicRow:
        if fields.get("port_id"):
            try:
                return await nic_request.port_row(
                    db, self._service, call, fields["port_id"], row["project_id"]
                )
            except Fault as fault:
                raise Fault(
                    404 if "could not be found" in fault.message else fault.status, fault.message
                ) from None
        requested_networks: list[RequestedNetwork] | None = (
            [{"uuid": fields["net_id"]}] if "net_id" in fields else None
        )
        if requested_networks and fields.get("fixed_ips"):
            requested_networks[0]["fixed_ip"] = fields["fixed_ips"][0]["ip_address"]
        resolved = await nic_request.resolve_nics(
            db,
            self._service,
            call,
            requested_networks,
            ["default"],
            project_id=row["project_id"],
        )
        if not resolved.rows:
            raise bad_request("No suitable network is available to attach.")
        return resolved.rows[0]

    async def detach(self, call: ApiRequest) -> None:
        async with self._database.write() as db:
            row = await get_authorized_server(db, call)
            servers.check_unlocked(call, row)
            servers.check_state(row, "detach_interface")
            nic = await self._nic(db, call, row)
            await hotplug.cancel_pending_attach(db, self._service, row["id"], nic["id"])
            action = ActionStart("detach_interface", "nic.detach", row["task_state"], 120)
            await servers.start_action(db, self._service, call, row, action, part_id=nic["id"])
        self._service.wake()
