"""API representation of servers, which depends on the microversion and the caller."""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, NamedTuple, TypedDict

from computed import states
from computed.api.paths import bookmark, links
from computed.db import hosts, servers
from computed.service import Service
from computed.tables.server import DiskRow, NicRow
from computed.tables.server_json import EmbeddedFlavor, EmbeddedImage, ServerFault
from core.api.call import ApiRequest
from core.json_types import JsonObject
from core.sql.database import Connection
from core.timestamps import format_naive, format_seconds

IN_PROGRESS = frozenset(
    {"ACTIVE", "BUILD", "MIGRATING", "REBUILD", "RESIZE", "VERIFY_RESIZE", "REVERT_RESIZE"}
)
ADMIN_PREFIX = "OS-EXT-SRV-ATTR:"


class ServerSummary(TypedDict):
    """The server columns that a list without details displays."""

    id: str
    name: str


class ServerDetail(ServerSummary):
    """The displayed server columns. A list reads only these, since it may hold 1,000 servers."""

    number: int
    project_id: str
    user_id: str
    hostname: str
    description: str | None
    vm_state: str
    task_state: str | None
    observed_power: str
    image_id: str
    image: EmbeddedImage
    flavor: EmbeddedFlavor
    key_name: str | None
    user_data: str | None
    config_drive: bool
    availability_zone: str
    pinned_zone: str | None
    host: str | None
    metadata: dict[str, str]
    tags: list[str]
    security_groups: list[str]
    locked: bool
    locked_reason: str | None
    access_ipv4: str | None
    access_ipv6: str | None
    disk_config: str
    reservation_id: str
    launch_index: int
    root_device: str
    group_id: str | None
    fault: ServerFault | None
    progress: int
    created_us: int
    updated_us: int
    launched_us: int | None
    terminated_us: int | None


class ViewContext(NamedTuple):
    """Data needed to render a set of servers, in addition to their rows."""

    service: Service
    disks: dict[str, list[DiskRow]]
    nics: dict[str, list[NicRow]]
    host_status: dict[str, str]
    groups: dict[str, set[str]]  # Security group names by port ID.
    admin: bool
    show_extra_specs: bool


async def load_context(
    db: Connection, service: Service, call: ApiRequest, server_rows: Sequence[ServerDetail]
) -> ViewContext:
    """Load the data needed to render the given servers."""
    disks: dict[str, list[DiskRow]] = defaultdict(list)
    nics: dict[str, list[NicRow]] = defaultdict(list)
    ids = [row["id"] for row in server_rows]
    if ids:
        for disk in await servers.get_disks(db, *ids):
            disks[disk["server_id"]].append(disk)
        for nic in await servers.get_interfaces(db, service, *ids):
            nics[nic["server_id"]].append(nic)
    port_ids = {
        nic["port_id"] for server_nics in nics.values() for nic in server_nics if nic["port_id"]
    }
    groups = await service.networks.groups_of(db, call, port_ids)
    caller_target = {"project_id": call.identity.project_id}
    statuses: dict[str, str] = {}
    if call.microversion >= (2, 16) and call.is_allowed("os_compute_api:servers:show:host_status"):
        for row in await hosts.list_liveness(db):
            liveness = (
                "UP"
                if hosts.is_alive(service, row)
                else ("DOWN" if row["forced_down"] else "UNKNOWN")
            )
            statuses[row["name"]] = "MAINTENANCE" if row["disabled"] else liveness
    return ViewContext(
        service,
        disks,
        nics,
        statuses,
        groups,
        call.is_allowed("os_compute_api:os-extended-server-attributes"),
        call.is_allowed("os_compute_api:servers:show:flavor-extra-specs", of=caller_target),
    )


def render_summary(call: ApiRequest, row: ServerSummary) -> JsonObject:
    """Return the summary representation of a server, used in lists without details."""
    return {"id": row["id"], "name": row["name"], "links": links(call, "servers", row["id"])}


def host_id(project_id: str, host: str | None) -> str:
    """Return a server's `hostId`: a hash of its project ID and host name, or "" without a host.

    It shows a project which of its servers share a host, without revealing the host's name.
    """
    return hashlib.sha224((project_id + host).encode()).hexdigest() if host else ""


def render_addresses(nics: Sequence[NicRow]) -> dict[str, list[JsonObject]]:
    """Return the addresses of the given interfaces, grouped by network name."""
    by_network: dict[str, list[JsonObject]] = {}
    for nic in nics:
        for address in nic["addresses"]:
            by_network.setdefault(nic["network_name"], []).append(
                {
                    "version": 6 if ":" in address["addr"] else 4,
                    "addr": address["addr"],
                    "OS-EXT-IPS:type": address["type"],
                    "OS-EXT-IPS-MAC:mac_addr": nic["mac"],
                }
            )
    return by_network


def render_embedded_flavor(call: ApiRequest, flavor: EmbeddedFlavor, *, specs: bool) -> JsonObject:
    """Return the `flavor` field of a server representation."""
    if call.microversion < (2, 47):
        return {"id": flavor["id"], "links": bookmark(call, "flavors", flavor["id"])}
    body: JsonObject = {
        "vcpus": flavor["vcpus"],
        "ram": flavor["ram_mb"],
        "disk": flavor["disk_gb"],
        "ephemeral": flavor["ephemeral_gb"],
        "swap": flavor["swap_mb"],
        "original_name": flavor["name"],
    }
    if specs:
        body["extra_specs"] = flavor["extra_specs"]
    return body


def render_embedded_image(call: ApiRequest, row: ServerDetail) -> Any:
    """Return a server's `image` field, or an empty string if it is volume-backed."""
    if not row["image_id"]:
        return ""
    body: JsonObject = {
        "id": row["image_id"],
        "links": bookmark(call, "images", row["image_id"]),
    }
    if call.microversion >= (2, 98):
        body["properties"] = row["image"].get("properties", {})
    return body


def render_attached_volumes(call: ApiRequest, disks: Sequence[DiskRow]) -> list[JsonObject]:
    """Return the attached volumes, excluding the server's local and rescue disks."""
    attached: list[JsonObject] = []
    for disk in disks:
        if disk["hidden"] or not disk["volume_id"] or disk["source"] == "rescue":
            continue
        entry: JsonObject = {"id": disk["volume_id"]}
        if call.microversion >= (2, 3):
            entry["delete_on_termination"] = disk["delete_with_server"]
        attached.append(entry)
    return attached


def render_detail(
    call: ApiRequest, row: ServerDetail, context: ViewContext, *, single: bool = True
) -> JsonObject:
    """Return the detailed representation of a server.

    Pass `single=False` for list entries, which omit `server_groups`.
    """
    version = call.microversion
    status = states.status_of(row["vm_state"], row["task_state"])
    disks, nics = context.disks.get(row["id"], []), context.nics.get(row["id"], [])
    body: JsonObject = {
        "id": row["id"],
        "name": row["name"],
        "status": status,
        "tenant_id": row["project_id"],
        "user_id": row["user_id"],
        "metadata": row["metadata"],
        "hostId": host_id(row["project_id"], row["host"]),
        "image": render_embedded_image(call, row),
        "flavor": render_embedded_flavor(
            call, row["flavor"], specs=context.show_extra_specs and version >= (2, 47)
        ),
        "created": format_seconds(row["created_us"]),
        "updated": format_seconds(row["updated_us"]),
        "addresses": render_addresses(nics),
        "accessIPv4": row["access_ipv4"] or "",
        "accessIPv6": row["access_ipv6"] or "",
        "links": links(call, "servers", row["id"]),
        "OS-DCF:diskConfig": row["disk_config"],
        "OS-EXT-AZ:availability_zone": row["availability_zone"] if row["host"] else "",
        "config_drive": "True" if row["config_drive"] else "",
        "key_name": row["key_name"],
        "OS-SRV-USG:launched_at": format_naive(row["launched_us"]),
        "OS-SRV-USG:terminated_at": format_naive(row["terminated_us"]),
        "OS-EXT-STS:task_state": row["task_state"],
        "OS-EXT-STS:vm_state": row["vm_state"],
        "OS-EXT-STS:power_state": states.POWER_STATE_CODES[row["observed_power"]],
        "os-extended-volumes:volumes_attached": render_attached_volumes(call, disks),
    }
    if status in IN_PROGRESS:
        body["progress"] = row["progress"]
    if row["fault"] and status in {"ERROR", "DELETED"}:
        body["fault"] = render_fault(row["fault"])
    groups = group_names(row, nics, context)
    if groups:
        body["security_groups"] = [{"name": name} for name in groups]
    if context.admin:
        body |= admin_fields(call, row)
    body |= microversion_fields(call, row, context)
    if single and version >= (2, 71):
        body["server_groups"] = [row["group_id"]] if row["group_id"] else []
    return body


def group_names(row: ServerDetail, nics: Sequence[NicRow], context: ViewContext) -> list[str]:
    """Return the security group names of a server's ports.

    While the server has no ports, return the groups requested at creation.
    """
    ports = [nic["port_id"] for nic in nics if nic["port_id"]]
    if not ports:
        return list(row["security_groups"])
    return sorted(set[str]().union(*(context.groups[port_id] for port_id in ports)))


def render_fault(fault: ServerFault) -> JsonObject:
    """Return the `fault` field, which explains why a server is in error."""
    return {
        "code": fault["code"],
        "created": format_seconds(fault["created_us"]),
        "message": fault["message"],
    }


def admin_fields(call: ApiRequest, row: ServerDetail) -> JsonObject:
    """Return the admin-only attributes, such as the host and the instance name."""
    attributes: JsonObject = {
        f"{ADMIN_PREFIX}host": row["host"],
        f"{ADMIN_PREFIX}hypervisor_hostname": row["host"],
        f"{ADMIN_PREFIX}instance_name": f"instance-{row['number']:08x}",
    }
    if call.microversion >= (2, 3):
        attributes |= {
            f"{ADMIN_PREFIX}reservation_id": row["reservation_id"],
            f"{ADMIN_PREFIX}launch_index": row["launch_index"],
            f"{ADMIN_PREFIX}hostname": row["hostname"],
            f"{ADMIN_PREFIX}kernel_id": "",
            f"{ADMIN_PREFIX}ramdisk_id": "",
            f"{ADMIN_PREFIX}root_device_name": f"/dev/{row['root_device']}",
            f"{ADMIN_PREFIX}user_data": row["user_data"],
        }
    return attributes


def microversion_fields(call: ApiRequest, row: ServerDetail, context: ViewContext) -> JsonObject:
    """Return the fields that were added in later microversions."""
    version = call.microversion
    body: JsonObject = {}
    if version >= (2, 9):
        body["locked"] = row["locked"]
    if version >= (2, 16) and context.host_status:
        body["host_status"] = context.host_status.get(row["host"] or "", "")
    if version >= (2, 19):
        body["description"] = row["description"]
    if version >= (2, 26):
        body["tags"] = row["tags"]
    if version >= (2, 63):
        body["trusted_image_certificates"] = None
    if version >= (2, 73):
        body["locked_reason"] = row["locked_reason"]
    if version >= (2, 90):
        body[f"{ADMIN_PREFIX}hostname"] = row["hostname"]
    if version >= (2, 96):
        body["pinned_availability_zone"] = row["pinned_zone"]
    return body


async def render_server(
    db: Connection, service: Service, call: ApiRequest, row: ServerDetail
) -> JsonObject:
    """Load the related data of one server and return its detailed representation."""
    return render_detail(call, row, await load_context(db, service, call, [row]))
