"""Formatting of volumes for API responses.

The fields depend on the microversion and on the caller's permissions.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from blockd.access import policy_target
from blockd.api.paths import links
from blockd.db import quotas, volumes
from blockd.service import Service
from blockd.tables.attachment import AttachmentRow
from blockd.tables.volume import VolumeRow
from core.api.call import ApiRequest
from core.json_types import JsonObject
from core.sql.database import Connection
from core.timestamps import format_naive


class ViewContext(NamedTuple):
    """Related data needed to format a set of volumes: type names and attachments."""

    service: Service
    type_names: dict[str, str]
    attachments: dict[str, list[AttachmentRow]]


async def load_context(
    db: Connection, service: Service, volume_rows: Sequence[VolumeRow]
) -> ViewContext:
    """Load the type names and attachments needed to format the given volumes."""
    by_volume: dict[str, list[AttachmentRow]] = defaultdict(list)
    for row in await volumes.get_attachments(db, *(row["id"] for row in volume_rows)):
        by_volume[row["volume_id"]].append(row)
    return ViewContext(service, await quotas.type_names(db), by_volume)


def format_summary(call: ApiRequest, row: VolumeRow) -> JsonObject:
    """Format a volume summary for a list."""
    return {"id": row["id"], "name": row["name"], "links": links(call, "volumes", row["id"])}


def format_metadata(row: VolumeRow, attached: Sequence[AttachmentRow]) -> dict[str, str]:
    """Return a volume's metadata plus the `readonly` and `attached_mode` keys."""
    items = dict(row["metadata"])
    if row["read_only"] is not None:
        items["readonly"] = str(row["read_only"])
    if attached:
        items.setdefault("readonly", "False")
        items["attached_mode"] = attached[-1]["mode"]
    return items


def format_attachment(call: ApiRequest, row: AttachmentRow) -> JsonObject:
    """Format an attachment as it appears in a volume body."""
    return {
        "id": row["volume_id"],
        "attachment_id": row["id"],
        "volume_id": row["volume_id"],
        "server_id": row["instance_id"],
        "host_name": row["host"] if call.is_allowed("context_is_admin") else None,
        "device": row["mountpoint"],
        "attached_at": format_naive(row["attached_us"]),
    }


def format_detail(call: ApiRequest, row: VolumeRow, context: ViewContext) -> JsonObject:
    """Format a volume in detail, as POST and PUT responses return it."""
    admin = call.is_allowed("context_is_admin")
    attached = [
        attachment_row
        for attachment_row in context.attachments.get(row["id"], ())
        if attachment_row["status"] == "attached"
    ]
    body: JsonObject = {
        "id": row["id"],
        "status": row["status"],
        "size": row["size"],
        "availability_zone": row["availability_zone"],
        "created_at": format_naive(row["created_us"]),
        "updated_at": format_naive(row["updated_us"]),
        "name": row["name"],
        "description": row["description"],
        "volume_type": context.type_names.get(row["volume_type_id"]),
        "snapshot_id": row["snapshot_id"],
        "source_volid": row["source_volid"],
        "metadata": format_metadata(row, attached),
        "links": links(call, "volumes", row["id"]),
        "user_id": row["user_id"],
        "bootable": str(row["bootable"]).lower(),
        "encrypted": row["encrypted"],
        "replication_status": None,
        "consistencygroup_id": None,
        "multiattach": row["multiattach"],
        "attachments": [format_attachment(call, attachment_row) for attachment_row in attached],
        "migration_status": row["migration_status"] if admin else None,
    }
    body.update(_microversion_fields(call, row, admin=admin))
    return body


def _microversion_fields(call: ApiRequest, row: VolumeRow, *, admin: bool) -> JsonObject:
    version = call.microversion
    fields: JsonObject = {}
    if version >= (3, 13):
        fields["group_id"] = row["group_id"]
    if version >= (3, 21) and admin:
        fields["provider_id"] = None
    if version >= (3, 48):
        fields["service_uuid"] = None
        fields["shared_targets"] = False
    if version >= (3, 61) and admin:
        fields["cluster_name"] = None
    if version >= (3, 63):
        fields["volume_type_id"] = row["volume_type_id"]
    if version >= (3, 64) and row["encrypted"]:
        fields["encryption_key_id"] = row["encryption_key_id"]
    if version >= (3, 65):
        fields["consumes_quota"] = row["consumes_quota"]
    return fields


def format_extended(call: ApiRequest, row: VolumeRow, context: ViewContext) -> JsonObject:
    """Format a volume with the extended attributes that GET responses include."""
    body = format_detail(call, row, context)
    if row["image_metadata"]:
        body["volume_image_metadata"] = row["image_metadata"]
    target = policy_target(row)
    if call.is_allowed("volume_extension:volume_host_attribute", of=target):
        body["os-vol-host-attr:host"] = context.service.pool if row["placed"] else None
    if call.is_allowed("volume_extension:volume_tenant_attribute", of=target):
        body["os-vol-tenant-attr:tenant_id"] = row["project_id"]
    if call.is_allowed("volume_extension:volume_mig_status_attribute", of=target):
        body["os-vol-mig-status-attr:migstat"] = row["migration_status"]
        body["os-vol-mig-status-attr:name_id"] = None
    return body
