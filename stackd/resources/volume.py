"""`OS::Cinder::*` resource types for volumes, attachments and volume types."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping
from typing import Any, ClassVar
from urllib.parse import quote

from core.errors import Conflict, NotFound, Refused, Unavailable
from stackd.db.stacks import CREATE, SNAPSHOT, resources_by_name
from stackd.fault import TemplateFault
from stackd.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
    not_implemented,
)
from stackd.resources.identity import PROJECTS
from stackd.resources.rest_resource import RestResource, service_attributes

BASE = "/volume/v3"
ONLINE_EXTEND_VERSION = "volume 3.42"
# Earlier microversions cannot attach a volume that is already attached.
MULTIATTACH_VERSION = "compute 2.60"
BACKUPS, IMAGES = f"{BASE}/backups", "/image/v2/images"
SERVERS = "/compute/v2.1/servers"


class Volume(RestResource):
    """OS::Cinder::Volume."""

    path, singular = f"{BASE}/volumes", "volume"
    # Earlier microversions ignore `backup_id` and create an empty volume.
    version = "volume 3.47"
    busy = frozenset({"creating", "downloading", "extending", "restoring-backup"})
    failed = frozenset({"error", "error_extending", "error_restoring"})
    undeletable = busy | {
        "attaching",
        "detaching",
        "reserved",
        "uploading",
        "backing-up",
        "retyping",
    }
    names: ClassVar = {"image": "imageRef"}
    attributes: ClassVar = service_attributes(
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

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """Build the request body, resolving an image name to its ID."""
        body = await super().body(task, properties)
        if "metadata" in body:
            body["metadata"] = {name: str(value) for name, value in body["metadata"].items()}
        if "imageRef" in body:
            body["imageRef"] = await image(task, body["imageRef"])
        return body

    def change(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, str]:
        """Return the update behaviours. Removing `backup_id` leaves the volume as it is."""
        changes = super().change(before, after)
        if not after.get("backup_id"):
            changes.pop("backup_id", None)
        return changes

    def ignored(self, after: Mapping[str, Any]) -> Collection[str]:
        """Return `backup_id` if `after` omits it."""
        return () if after.get("backup_id") else ("backup_id",)

    async def remove(self, task: ResourceContext) -> None:
        """Start deleting the volume, unless a deletion is already in progress.

        Raises:
            Conflict: The volume is busy, or its servers or snapshots are still being deleted.
        """
        volume = await self.show(task)
        if volume["status"] == "deleting":
            return
        for attachment in volume["attachments"]:
            if await _is_server_deleting(task, attachment["server_id"]):
                raise Conflict("Busy", f"server {attachment['server_id']} is still being deleted")
        snapshots = (await task.request("GET", f"{BASE}/snapshots?volume_id={task.id}"))[
            "snapshots"
        ]
        if snapshots and all(snapshot["status"] == "deleting" for snapshot in snapshots):
            raise Conflict("Busy", "its snapshots are still being deleted")
        await super().remove(task)

    async def check_create_complete(self, task: ResourceContext) -> bool:
        """Return True once the volume is ready, applying `read_only` to a new volume."""
        if not await super().check_create_complete(task):
            return False
        if task.row["action"] == CREATE and task.properties["read_only"] is not None:
            await self._set_read_only(task)
        return True

    async def _set_read_only(self, task: ResourceContext) -> None:
        body = {"os-update_readonly_flag": {"readonly": bool(task.properties["read_only"])}}
        await task.request("POST", f"{self.path}/{task.id}/action", body)

    async def _retype(self, task: ResourceContext, name: str) -> None:
        """Retype the volume without migrating data, unless `name` is its current type."""
        kind = await task.find(f"{BASE}/types", "volume_types", name)
        type_name = (await task.request("GET", f"{BASE}/types/{kind}"))["volume_type"]["name"]
        if type_name != (await self.show(task))["volume_type"]:
            body = {"os-retype": {"new_type": type_name, "migration_policy": "never"}}
            await task.request("POST", f"{self.path}/{task.id}/action", body)

    async def act(self, task: ResourceContext, action: str) -> None:
        """Start an action.

        A snapshot creates a backup, even of an attached volume.

        Raises:
            Unavailable: Another backup is in progress.
        """
        if action != SNAPSHOT:
            await super().act(task, action)
            return
        volume = await self.show(task)
        if volume["status"] == "backing-up":
            raise Unavailable("Busy", "the volume is in status backing-up")
        body = {"volume_id": task.id, "name": task.generated_name(), "force": True}
        backup_id = (await task.request("POST", BACKUPS, {"backup": body}))["backup"]["id"]
        snapshot = {"path": BACKUPS, "id": backup_id, "property": "backup_id"}
        sources = ("image", "imageRef", "snapshot_id", "backup_id")
        snapshot["instead_of"] = {name: task.properties[name] for name in sources}
        task.data["snapshot"] = {**snapshot, "size": volume["size"]}

    async def check_action_complete(self, task: ResourceContext, action: str) -> bool:
        """Return True once the action is complete.

        A snapshot is complete when its backup is available.
        """
        if action != SNAPSHOT:
            return await super().check_action_complete(task, action)
        path = f"{BACKUPS}/{task.data['snapshot']['id']}"
        backup = (await task.request("GET", path))["backup"]
        if backup["status"] == "error":
            raise Refused("Failed", str(backup.get("fail_reason") or "its backup has failed"))
        return bool(backup["status"] == "available")

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the volume. Size, type and the read-only flag each use a separate API action."""
        if changed.get("size"):
            body = {"os-extend": {"new_size": changed["size"]}}
            await task.request(
                "POST", f"{self.path}/{task.id}/action", body, version=ONLINE_EXTEND_VERSION
            )
        if "volume_type" in changed:
            await self._retype(task, changed["volume_type"] or "__DEFAULT__")
        if "read_only" in changed:
            await self._set_read_only(task)
        action_properties = {"size", "volume_type", "read_only"}
        await super().update(
            task, {name: value for name, value in changed.items() if name not in action_properties}
        )


class VolumeAttachment(RestResource):
    """OS::Cinder::VolumeAttachment."""

    path, singular = f"{BASE}/volumes", "volume"
    is_association = True
    properties: ClassVar = {
        "instance_uuid": Property(required=True, change=REPLACE),
        "volume_id": Property(required=True, change=REPLACE),
        "mountpoint": Property(change=REPLACE),
    }

    def _path(self, task: ResourceContext) -> str:
        return f"{SERVERS}/{task.properties['instance_uuid']}/os-volume_attachments"

    async def create(self, task: ResourceContext) -> str:
        """Attach the volume through the Compute API."""
        body = {"volumeId": task.properties["volume_id"]}
        if task.properties["mountpoint"]:
            body["device"] = task.properties["mountpoint"]
        # Raises Unavailable while another server is attaching or detaching.
        await is_shared(task, body["volumeId"])
        response = await task.request(
            "POST", self._path(task), {"volumeAttachment": body}, version=MULTIATTACH_VERSION
        )
        return str(response["volumeAttachment"]["id"])

    async def check_create_complete(self, task: ResourceContext) -> bool:
        """Return True if the volume is in use by this server."""
        response = await task.request("GET", f"{self.path}/{task.properties['volume_id']}")
        servers = {attachment["server_id"] for attachment in response["volume"]["attachments"]}
        return (
            response["volume"]["status"] == "in-use" and task.properties["instance_uuid"] in servers
        )

    async def release_for_replacement(self, task: ResourceContext) -> bool:
        """Detach the volume for a replacement, and return True when done.

        A volume is attached to one server at a time.
        """
        response = await task.request("GET", f"{self.path}/{task.properties['volume_id']}")
        if response["volume"]["status"] == "in-use":
            with contextlib.suppress(Conflict):  # The server is busy.
                await self.remove(task)
        return response["volume"]["status"] not in {"in-use", "detaching"}

    async def remove(self, task: ResourceContext) -> None:
        """Detach the volume, unless the replacement represents the same attachment."""
        if task.row["replaced"]:
            async with task.service.database.read() as db:
                now = await resources_by_name(db, task.stack["id"], task.row["name"])
            server = task.properties["instance_uuid"]
            if any(
                resource_row["physical_id"] == task.id
                and server in resource_row["properties"].values()
                for resource_row in now
            ):
                raise NotFound(
                    "NotFound", "the volume has been attached again by the replacement resource"
                )
        volume = await task.request("GET", f"{self.path}/{task.properties['volume_id']}")
        if volume["volume"]["status"] == "detaching":
            raise Conflict("Busy", "the volume is still being detached")
        path = f"{self._path(task)}/{task.properties['volume_id']}"
        await task.request("DELETE", path, version=MULTIATTACH_VERSION)

    async def is_deleted(self, task: ResourceContext) -> bool:
        """Return True if the server no longer has the attachment."""
        try:
            await task.request("GET", f"{self._path(task)}/{task.properties['volume_id']}")
        except NotFound:
            return True
        return False

    async def check(self, task: ResourceContext) -> None:
        """Raise NotFound if the server lacks the attachment."""
        await task.request("GET", f"{self._path(task)}/{task.properties['volume_id']}")

    async def live_properties(self, task: ResourceContext) -> dict[str, Any]:
        """Return no properties, or raise NotFound if the attachment is missing."""
        await self.check(task)
        return {}

    async def get_attributes(self, task: ResourceContext) -> dict[str, Any]:
        """Return no attributes."""
        del task
        return {}


class VolumeType(RestResource):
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

    def validate_properties(self, properties: Mapping[str, Any], path: str) -> dict[str, Any]:
        """Validate the properties. A public type cannot list `projects`."""
        validated = super().validate_properties(properties, path)
        if validated["projects"] and validated["is_public"] is True:
            text = 'Can not specify property "projects" if the volume type is public.'
            raise TemplateFault(text, path)
        return validated

    async def create(self, task: ResourceContext) -> str:
        """Create the volume type and grant access to its projects."""
        type_id = await super().create(task)
        await self._sync_project_access(task, type_id)
        return type_id

    async def _sync_project_access(self, task: ResourceContext, type_id: str) -> None:
        """Grant access to the listed projects and revoke it from those dropped."""
        names = task.properties["projects"] or ()
        now = {
            await task.find(PROJECTS, "projects", project_name, as_admin=True)
            for project_name in names
        }
        before = set(task.data.get("projects", ()))
        for verb, project_ids in (("add", now - before), ("remove", before - now)):
            for project in sorted(project_ids):
                body = {f"{verb}ProjectAccess": {"project": project}}
                await self.request(task, "POST", f"{self.path}/{type_id}/action", body)
        task.data["projects"] = sorted(now)

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the type, its project access and its extra specs.

        Extra specs use a separate API path.
        """
        fields = {name: value for name, value in changed.items() if name in {"name", "description"}}
        if "is_public" in changed:
            fields["is_public"] = changed["is_public"]
        if fields:
            await self.request(task, "PUT", f"{self.path}/{task.id}", {self.singular: fields})
        if "metadata" in changed:
            path = f"{self.path}/{task.id}/extra_specs"
            await self.set_extra_specs(task, path, changed["metadata"] or {})
        await self._sync_project_access(task, task.id)


class EncryptedVolumeType(RestResource):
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

    async def create(self, task: ResourceContext) -> str:
        """Create the encryption settings and return the volume type ID as their ID."""
        name = task.properties["volume_type"]
        type_id = await task.find(self.path, "volume_types", name, as_admin=True)
        body = {"encryption": await self.body(task, task.properties)}
        await self.request(task, "POST", f"{self.path}/{type_id}/encryption", body)
        return type_id

    async def show(self, task: ResourceContext) -> dict[str, Any]:
        """Return the encryption settings, or raise NotFound if the type has none."""
        encryption: dict[str, Any] = await self.request(
            task, "GET", f"{self.path}/{task.id}/encryption"
        )
        if not encryption:
            raise NotFound("NotFound", f"volume type {task.id} is not encrypted")
        return encryption

    async def _encryption_path(self, task: ResourceContext) -> str:
        return f"{self.path}/{task.id}/encryption/{(await self.show(task))['encryption_id']}"

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the encryption settings, which requires that no volume uses the type."""
        body = {"encryption": await self.body(task, changed)}
        await self.request(task, "PUT", await self._encryption_path(task), body)

    async def remove(self, task: ResourceContext) -> None:
        """Delete the encryption settings, so that new volumes are not encrypted."""
        await self.request(task, "DELETE", await self._encryption_path(task))


async def _is_server_deleting(task: ResourceContext, server_id: str | None) -> bool:
    if not server_id:
        return False
    try:
        server = (await task.request("GET", f"{SERVERS}/{server_id}"))["server"]
    except NotFound:  # Attached by another project or by hand: Cinder decides.
        return False
    return bool(server["OS-EXT-STS:task_state"] == "deleting")


async def is_shared(task: ResourceContext, volume_id: str) -> bool:
    """Return True if the volume is multiattach.

    Raises:
        Unavailable: Another attach or detach is in progress. Servers must attach a multiattach
            volume one at a time.
    """
    volume = (await task.request("GET", f"{Volume.path}/{quote(volume_id, safe='')}"))["volume"]
    if volume["multiattach"] and volume["status"] in {"reserved", "attaching", "detaching"}:
        raise Unavailable("Busy", f"volume {volume_id} is in status {volume['status']}")
    return bool(volume["multiattach"])


async def image(task: ResourceContext, name: Any) -> str:
    """Return the ID of the image with the given ID or name."""
    return await task.find(f"{IMAGES}?limit=1000", "images", name)


KINDS = {
    "OS::Cinder::EncryptedVolumeType": EncryptedVolumeType(),
    "OS::Cinder::Volume": Volume(),
    "OS::Cinder::VolumeAttachment": VolumeAttachment(),
    "OS::Cinder::VolumeType": VolumeType(),
}
