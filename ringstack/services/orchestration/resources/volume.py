"""`OS::Cinder::*` resource types for volumes, attachments and volume types."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping
from typing import Any, ClassVar
from urllib.parse import quote

from core.errors import Conflict, NotFound, Refused, Unavailable
from ringstack.services.orchestration.db.stacks import CREATE, SNAPSHOT, resources_by_name
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources import rest_resource
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
    not_implemented,
)
from ringstack.services.orchestration.resources.identity import PROJECTS

BASE = "/volume/v3"
ONLINE_EXTEND_VERSION = "volume 3.42"
# Earlier microversions cannot attach a volume that is already attached.
MULTIATTACH_VERSION = "compute 2.60"
BACKUPS, IMAGES = f"{BASE}/backups", "/image/v2/images"
SERVERS = "/compute/v2.1/servers"


class Volume(rest_resource.RestResource):
    """OS::Cinder::Volume."""

    path, singular = f"{BASE}/volumes", "volume"
    # Earlier microversions ignore `backup_id` and create an empty volume.
    microversion = "volume 3.47"
    busy_statuses = frozenset({"creating", "downloading", "extending", "restoring-backup"})
    failed_statuses = frozenset({"error", "error_extending", "error_restoring"})
    undeletable = busy_statuses | {
        "attaching",
        "detaching",
        "reserved",
        "uploading",
        "backing-up",
        "retyping",
    }
    names: ClassVar = {"image": "imageRef"}
    attributes: ClassVar = rest_resource.service_attributes(
        "attachments",
        "attachments_list",
        "availability_zone",
        "bootable",
        "created_at",
        "display_description",
        "display_name",
        "encrypted",
        "metadata",
        "metadata_values",
        "multiattach",
        "size",
        "snapshot_id",
        "source_volid",
        "status",
        "volume_type",
    )
    properties: ClassVar = {
        "name": Property(change=IN_PLACE),
        "description": Property(change=IN_PLACE),
        "size": Property("integer", change=IN_PLACE, minimum=1),
        "image": Property(change=REPLACE, refers="image"),
        "imageRef": Property(change=REPLACE, refers="image", alias_of="image"),
        "snapshot_id": Property(change=REPLACE),
        "source_volid": Property(change=REPLACE),
        "backup_id": Property(change=UNSUPPORTED),
        "volume_type": Property(change=IN_PLACE),
        "availability_zone": Property(change=REPLACE),
        "metadata": Property("map", default={}, change=IN_PLACE),
        "multiattach": Property("boolean", change=REPLACE),
        "read_only": Property("boolean", change=IN_PLACE),
        **not_implemented("scheduler_hints"),
    }
    omitted_properties: ClassVar = frozenset({"read_only"})
    attribute_fields: ClassVar = {
        "attachments_list": "attachments",
        "display_description": "description",
        "display_name": "name",
        "metadata_values": "metadata",
    }

    def supports_snapshot(self, properties: Mapping[str, Any]) -> bool:
        """Return True, because a backup can capture any volume."""
        del properties
        return True

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the request body, resolving an image name to its ID."""
        body = await super().request_body(context, properties)
        if "metadata" in body:
            body["metadata"] = {name: str(value) for name, value in body["metadata"].items()}
        if "imageRef" in body:
            body["imageRef"] = await resolve_image(context, body["imageRef"])
        return body

    def update_behaviours(
        self, before: Mapping[str, Any], after: Mapping[str, Any]
    ) -> dict[str, str]:
        """Return the update behaviours. Removing `backup_id` leaves the volume as it is."""
        changes = super().update_behaviours(before, after)
        if not after.get("backup_id"):
            changes.pop("backup_id", None)
        return changes

    def ignored_properties(self, after: Mapping[str, Any]) -> Collection[str]:
        """Ignore the removal of `backup_id` from the template, so that the volume is kept."""
        return () if after.get("backup_id") else ("backup_id",)

    async def remove(self, context: ResourceContext) -> None:
        """Start deleting the volume, unless a deletion is already in progress.

        Raises:
            Conflict: The volume is busy, or its servers or snapshots are still being deleted.
        """
        volume = await self.show(context)
        if volume["status"] == "deleting":
            return
        for attachment in volume["attachments"]:
            if await _is_server_deleting(context, attachment["server_id"]):
                raise Conflict("Busy", f"server {attachment['server_id']} is still being deleted")
        snapshots = await context.get(f"{BASE}/snapshots?volume_id={context.id}", "snapshots")
        if snapshots and all(snapshot["status"] == "deleting" for snapshot in snapshots):
            raise Conflict("Busy", "its snapshots are still being deleted")
        await super().remove(context)

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True once the volume is ready, applying `read_only` to a new volume."""
        if not await super().check_create_complete(context):
            return False
        if context.row["action"] == CREATE and context.properties["read_only"] is not None:
            await self._set_read_only(context)
        return True

    async def _set_read_only(self, context: ResourceContext) -> None:
        body = {"os-update_readonly_flag": {"readonly": bool(context.properties["read_only"])}}
        await context.request("POST", f"{self.path}/{context.id}/action", body)

    async def _retype(self, context: ResourceContext, name: str) -> None:
        """Retype the volume without migrating data, unless `name` is its current type."""
        type_id = await context.find(f"{BASE}/types", "volume_types", name)
        type_name = (await context.get(f"{BASE}/types/{type_id}", "volume_type"))["name"]
        if type_name != (await self.show(context))["volume_type"]:
            body = {"os-retype": {"new_type": type_name, "migration_policy": "never"}}
            await context.request("POST", f"{self.path}/{context.id}/action", body)

    async def start_action(self, context: ResourceContext, action: str) -> None:
        """Start an action.

        A snapshot creates a backup, even of an attached volume.

        Raises:
            Unavailable: Another backup is in progress.
        """
        if action != SNAPSHOT:
            await super().start_action(context, action)
            return
        volume = await self.show(context)
        if volume["status"] == "backing-up":
            raise Unavailable("Busy", "the volume is in status backing-up")
        body = {"volume_id": context.id, "name": context.generated_name(), "force": True}
        backup_id = await context.create(BACKUPS, "backup", body)
        snapshot: dict[str, Any] = {"path": BACKUPS, "id": backup_id, "property": "backup_id"}
        sources = ("image", "imageRef", "snapshot_id", "backup_id")
        snapshot["instead_of"] = {name: context.properties[name] for name in sources}
        context.data["snapshot"] = {**snapshot, "size": volume["size"]}

    async def check_action_complete(self, context: ResourceContext, action: str) -> bool:
        """Return True once the action is complete.

        A snapshot is complete when its backup is available.
        """
        if action != SNAPSHOT:
            return await super().check_action_complete(context, action)
        path = f"{BACKUPS}/{context.data['snapshot']['id']}"
        backup = await context.get(path, "backup")
        if backup["status"] == "error":
            raise Refused("Failed", str(backup.get("fail_reason") or "its backup has failed"))
        return bool(backup["status"] == "available")

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the volume. Size, type and the read-only flag each use a separate API action."""
        if changed.get("size"):
            body = {"os-extend": {"new_size": changed["size"]}}
            await context.request(
                "POST", f"{self.path}/{context.id}/action", body, version=ONLINE_EXTEND_VERSION
            )
        if "volume_type" in changed:
            await self._retype(context, changed["volume_type"] or "__DEFAULT__")
        if "read_only" in changed:
            await self._set_read_only(context)
        action_properties = {"size", "volume_type", "read_only"}
        await super().update(
            context,
            {name: value for name, value in changed.items() if name not in action_properties},
        )


class VolumeAttachment(rest_resource.Link):
    """OS::Cinder::VolumeAttachment."""

    path, singular = f"{BASE}/volumes", "volume"
    is_association = True
    properties: ClassVar = {
        "instance_uuid": Property(required=True, change=REPLACE),
        "volume_id": Property(required=True, change=REPLACE),
        "mountpoint": Property(change=REPLACE),
    }

    def _path(self, context: ResourceContext) -> str:
        return f"{SERVERS}/{context.properties['instance_uuid']}/os-volume_attachments"

    async def create(self, context: ResourceContext) -> str:
        """Attach the volume through the Compute API."""
        body = {"volumeId": context.properties["volume_id"]}
        if context.properties["mountpoint"]:
            body["device"] = context.properties["mountpoint"]
        # Raises Unavailable while another server is attaching or detaching.
        await is_multiattach(context, body["volumeId"])
        return await context.create(
            self._path(context), "volumeAttachment", body, version=MULTIATTACH_VERSION
        )

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True if the volume is in use by this server."""
        response = await context.request("GET", f"{self.path}/{context.properties['volume_id']}")
        servers = {attachment["server_id"] for attachment in response["volume"]["attachments"]}
        return (
            response["volume"]["status"] == "in-use"
            and context.properties["instance_uuid"] in servers
        )

    async def release_for_replacement(self, context: ResourceContext) -> bool:
        """Detach the volume for a replacement, and return True when done.

        A volume is attached to one server at a time.
        """
        response = await context.request("GET", f"{self.path}/{context.properties['volume_id']}")
        if response["volume"]["status"] == "in-use":
            with contextlib.suppress(Conflict):  # The server is busy.
                await self.remove(context)
        return response["volume"]["status"] not in {"in-use", "detaching"}

    async def remove(self, context: ResourceContext) -> None:
        """Detach the volume from the server.

        If this resource was replaced by one that attaches the same volume to the same server, the
        volume stays attached and NotFound is raised.
        """
        if context.row["replaced"]:
            async with context.service.database.read() as db:
                current_rows = await resources_by_name(db, context.stack["id"], context.row["name"])
            server = context.properties["instance_uuid"]
            if any(
                resource_row["physical_id"] == context.id
                and server in resource_row["properties"].values()
                for resource_row in current_rows
            ):
                raise NotFound(
                    "NotFound", "the volume has been attached again by the replacement resource"
                )
        volume = await context.request("GET", f"{self.path}/{context.properties['volume_id']}")
        if volume["volume"]["status"] == "detaching":
            raise Conflict("Busy", "the volume is still being detached")
        path = f"{self._path(context)}/{context.properties['volume_id']}"
        await context.request("DELETE", path, version=MULTIATTACH_VERSION)

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Return True if the server no longer has the attachment."""
        try:
            await context.request("GET", f"{self._path(context)}/{context.properties['volume_id']}")
        except NotFound:
            return True
        return False

    async def check_health(self, context: ResourceContext) -> None:
        """Raise NotFound if the server lacks the attachment."""
        await context.request("GET", f"{self._path(context)}/{context.properties['volume_id']}")


class VolumeType(rest_resource.RestResource):
    """OS::Cinder::VolumeType."""

    path, singular, admin_only = f"{BASE}/types", "volume_type", True
    names: ClassVar = {"metadata": "extra_specs", "is_public": "os-volume-type-access:is_public"}
    omitted_properties: ClassVar = frozenset({"projects"})
    properties: ClassVar = {
        "name": Property(required=True, change=IN_PLACE),
        "description": Property(change=IN_PLACE),
        "metadata": Property("map", default={}, change=IN_PLACE),
        "is_public": Property("boolean", default=True, change=IN_PLACE),
        "projects": Property("list", default=[], change=IN_PLACE),
    }

    def validate_properties(self, properties: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties. A public type cannot list `projects`."""
        validated = super().validate_properties(properties, location)
        if validated["projects"] and validated["is_public"] is True:
            text = 'Can not specify property "projects" if the volume type is public.'
            raise TemplateFault(text, location)
        return validated

    async def create(self, context: ResourceContext) -> str:
        """Create the volume type and grant access to its projects."""
        type_id = await super().create(context)
        await self._sync_project_access(context, type_id)
        return type_id

    async def _sync_project_access(self, context: ResourceContext, type_id: str) -> None:
        """Grant access to the listed projects and revoke it from those dropped."""
        names = context.properties["projects"] or ()
        requested = {
            await context.find(PROJECTS, "projects", project_name, as_admin=True)
            for project_name in names
        }
        before = set(context.data.get("projects", ()))
        for verb, project_ids in (("add", requested - before), ("remove", before - requested)):
            for project in sorted(project_ids):
                body = {f"{verb}ProjectAccess": {"project": project}}
                await self.request(context, "POST", f"{self.path}/{type_id}/action", body)
        context.data["projects"] = sorted(requested)

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the type, its project access and its extra specs.

        Extra specs use a separate API path.
        """
        fields = {name: value for name, value in changed.items() if name in {"name", "description"}}
        if "is_public" in changed:
            fields["is_public"] = changed["is_public"]
        if fields:
            await self.request(context, "PUT", f"{self.path}/{context.id}", {self.singular: fields})
        if "metadata" in changed:
            path = f"{self.path}/{context.id}/extra_specs"
            await self.set_extra_specs(context, path, changed["metadata"] or {})
        await self._sync_project_access(context, context.id)


class EncryptedVolumeType(rest_resource.RestResource):
    """OS::Cinder::EncryptedVolumeType: the encryption settings of a volume type."""

    path, singular, admin_only = f"{BASE}/types", "encryption", True
    properties: ClassVar = {
        "volume_type": Property(required=True, change=REPLACE, refers="volume_type"),
        "provider": Property(required=True, change=IN_PLACE),
        "control_location": Property(
            default="front-end", allowed=("front-end", "back-end"), change=IN_PLACE
        ),
        "cipher": Property(change=IN_PLACE),
        "key_size": Property("integer", change=IN_PLACE),
    }
    omitted_properties: ClassVar = frozenset({"volume_type"})

    async def create(self, context: ResourceContext) -> str:
        """Create the encryption settings and return the volume type ID as their ID."""
        name = context.properties["volume_type"]
        type_id = await context.find(self.path, "volume_types", name, as_admin=True)
        body = {"encryption": await self.request_body(context, context.properties)}
        await self.request(context, "POST", f"{self.path}/{type_id}/encryption", body)
        return type_id

    async def show(self, context: ResourceContext) -> dict[str, Any]:
        """Return the encryption settings, or raise NotFound if the type has none."""
        encryption: dict[str, Any] = await self.request(
            context, "GET", f"{self.path}/{context.id}/encryption"
        )
        if not encryption:
            raise NotFound("NotFound", f"volume type {context.id} is not encrypted")
        return encryption

    async def _encryption_path(self, context: ResourceContext) -> str:
        return f"{self.path}/{context.id}/encryption/{(await self.show(context))['encryption_id']}"

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the encryption settings, which requires that no volume uses the type."""
        body = {"encryption": await self.request_body(context, changed)}
        await self.request(context, "PUT", await self._encryption_path(context), body)

    async def remove(self, context: ResourceContext) -> None:
        """Delete the encryption settings, so that new volumes are not encrypted."""
        await self.request(context, "DELETE", await self._encryption_path(context))


async def _is_server_deleting(context: ResourceContext, server_id: str | None) -> bool:
    if not server_id:
        return False
    try:
        server = await context.get(f"{SERVERS}/{server_id}", "server")
    except NotFound:  # Attached by another project or by hand: Cinder decides.
        return False
    return bool(server["OS-EXT-STS:task_state"] == "deleting")


async def is_multiattach(context: ResourceContext, volume_id: str) -> bool:
    """Return True if the volume is multiattach.

    Raises:
        Unavailable: Another attach or detach is in progress. Servers must attach a multiattach
            volume one at a time.
    """
    volume = await context.get(f"{Volume.path}/{quote(volume_id, safe='')}", "volume")
    if volume["multiattach"] and volume["status"] in {"reserved", "attaching", "detaching"}:
        raise Unavailable("Busy", f"volume {volume_id} is in status {volume['status']}")
    return bool(volume["multiattach"])


async def resolve_image(context: ResourceContext, name: Any) -> str:
    """Return the ID of the image with the given ID or name."""
    return await context.find(f"{IMAGES}?limit=1000", "images", name)


RESOURCE_TYPES = {
    "OS::Cinder::EncryptedVolumeType": EncryptedVolumeType(),
    "OS::Cinder::Volume": Volume(),
    "OS::Cinder::VolumeAttachment": VolumeAttachment(),
    "OS::Cinder::VolumeType": VolumeType(),
}
