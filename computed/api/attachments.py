"""APIs that attach volumes and network interfaces to existing servers.

The paths are `/servers/{id}/os-volume_attachments` and `/servers/{id}/os-interface`.
"""

from __future__ import annotations

from typing import Annotated, Any, Required, TypedDict

from computed import states
from computed.access import get_authorized_server, get_unlocked_server
from computed.api import listing
from computed.api.base import Resource
from computed.api.paths import with_project_variants
from computed.create import block_device_mappings, nic_request
from computed.db import servers
from computed.db.servers import ActionStart
from computed.errors import resource_not_found
from computed.jobs import devices, hotplug
from computed.rules import API
from computed.schemas import NonEmptyText, Tag
from computed.server_request import NetworkRequest
from computed.tables.server import DiskRow, NicRow, ServerRow
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import Flag, IpAddress, Uuid
from core.api.route import Route
from core.api.validation import closed, length, matches, since, wrapped
from core.errors import NotFound, Refused
from core.json_types import JsonObject
from core.rpc.service_server import CALLER
from core.sql import rows
from core.sql.database import Connection
from core.sql.paging import slice_page
from networkd.port_api import Port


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


class VolumeAttachments(Resource):
    """Handlers for a server's volume attachments."""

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

    async def _disk(self, db: Connection, call: ApiRequest) -> DiskRow:
        row = await get_authorized_server(db, call)
        return await servers.get_attached_disk(db, row["id"], call.variables["volume_id"])

    async def list(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            row = await get_authorized_server(db, call)
            disks = await servers.get_disks(db, row["id"])
        attached = [disk for disk in disks if servers.is_attached_volume(disk)]
        disk_rows = slice_page(attached, listing.offset_request(call), str).rows
        return {"volumeAttachments": [render_volume_attachment(call, disk) for disk in disk_rows]}

    async def show(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            return {"volumeAttachment": render_volume_attachment(call, await self._disk(db, call))}

    async def attach(self, call: ApiRequest) -> JsonObject:
        fields = call.body_as(NewVolumeAttachment)
        server_id, volume_id = call.variables["server_id"], fields["volumeId"]
        async with self._database.write() as db:
            state = (await get_unlocked_server(db, call))["vm_state"]
            if state in {states.SHELVED, states.OFFLOADED} and call.microversion < (2, 20):
                raise conflict(
                    f"Cannot 'attach_volume' instance {server_id} while it is in vm_state {state}"
                )
            await self._server_api.attach_volume(
                db,
                call,
                server_id,
                volume_id,
                tag=fields.get("tag"),
                delete_on_termination=fields.get("delete_on_termination", False),
                allow_multiattach=call.microversion >= (2, 60),
            )
            # Validate the requested device name but ignore it, as other virtio drivers do, because
            # guests name their own disks.
            block_device_mappings.parse_device_name(fields.get("device"))
            disk = await servers.get_attached_disk(db, server_id, volume_id)
        return {"volumeAttachment": render_volume_attachment(call, disk)}

    async def update(self, call: ApiRequest) -> None:
        """Set `delete_on_termination` (2.85). Swapping volumes is not implemented."""
        fields = call.body_as(VolumeAttachmentChanges)
        async with self._database.write() as db:
            disk = await self._disk(db, call)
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
        server_id, volume_id = call.variables["server_id"], call.variables["volume_id"]
        async with self._database.write() as db:
            await self._server_api.detach_volume(db, call, server_id, volume_id)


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


class Interfaces(Resource):
    """Handlers for a server's network interfaces."""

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
            row = await get_unlocked_server(db, call)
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
        return {"interfaceAttachment": render_interface(call, nic, port)}

    async def _requested_nic(
        self, db: Connection, call: ApiRequest, row: ServerRow, fields: NewInterface
    ) -> NicRow:
        service, project_id = self._service, row["project_id"]
        if "port_id" in fields:
            return await nic_request.port_row(db, service, call, fields["port_id"], project_id)
        address = fields["fixed_ips"][0]["ip_address"] if "fixed_ips" in fields else ""
        requested = [NetworkRequest(fields["net_id"], "", address)] if "net_id" in fields else None
        nics = await nic_request.resolve_nics(
            db, service, call, requested, ["default"], project_id=project_id
        )
        if not nics:
            raise bad_request("No suitable network is available to attach.")
        return nics[0]

    async def detach(self, call: ApiRequest) -> None:
        async with self._database.write() as db:
            row = await get_unlocked_server(db, call)
            servers.check_state(row, "detach_interface")
            nic = await self._nic(db, call, row)
            if CALLER in call.request.context and call.query.get("keep_port"):  # As EC2 does.
                await rows.update(db, servers.NICS, nic["id"], {"owns_port": False})
            await hotplug.cancel_pending_attach(db, self._service, row["id"], nic["id"])
            action = ActionStart("detach_interface", "nic.detach", row["task_state"], 120)
            await servers.start_action(db, self._service, call, row, action, part_id=nic["id"])
