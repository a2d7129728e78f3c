"""The `/os-quota-sets`, `/os-quota-class-sets` and `/limits` APIs."""

from __future__ import annotations

from blockd.access import target_project_id
from blockd.api.handlers import Handlers
from blockd.api.listing import query_flag
from blockd.db.quotas import QUOTA
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.fields import QuotaLimit
from core.api.route import Route
from core.api.validation import validate, wrapped
from core.json_types import JsonObject

IGNORED = frozenset({"id", "tenant_id", "project_id", "class_name", "skip_validation"})
ABSOLUTE = {
    "maxTotalVolumes": ("limit", "volumes"),
    "maxTotalSnapshots": ("limit", "snapshots"),
    "maxTotalVolumeGigabytes": ("limit", "gigabytes"),
    "maxTotalBackups": ("limit", "backups"),
    "maxTotalBackupGigabytes": ("limit", "backup_gigabytes"),
    "totalVolumesUsed": ("used", "volumes"),
    "totalGigabytesUsed": ("used", "gigabytes"),
    "totalSnapshotsUsed": ("used", "snapshots"),
    "totalBackupsUsed": ("used", "backups"),
    "totalBackupGigabytesUsed": ("used", "backup_gigabytes"),
}
# `parse_limits` validates the contents of these bodies.
QUOTA_SET_BODY = wrapped("quota_set", JsonObject)
CLASS_SET_BODY = wrapped("quota_class_set", JsonObject)


def parse_limits(body: JsonObject, current_limits: dict[str, int]) -> dict[str, int]:
    """Return the quota limits in a request body, keyed by resource.

    Raises:
        Fault: 400 for an unknown resource or an invalid limit.
    """
    new_limits = {}
    for name, value in body.items():
        if name in IGNORED:
            continue
        if name not in current_limits:
            raise bad_request(f"Bad key(s) in quota set: {name[:80]}")
        new_limits[name] = validate(value, QuotaLimit, name)
    return new_limits


class QuotaSets(Handlers):
    """Handlers for project quotas."""

    def routes(self) -> list[Route]:
        item_path, rule = "/os-quota-sets/{target_id}", "volume_extension:quotas"
        return [
            Route("GET", item_path, f"{rule}:show", self.show),
            Route("GET", f"{item_path}/defaults", f"{rule}:show", self.defaults),
            Route("PUT", item_path, f"{rule}:update", self.update, 200, QUOTA_SET_BODY),
            Route("DELETE", item_path, f"{rule}:delete", self.delete),
        ]

    def _target(self, call: ApiRequest) -> str:
        call.allow(of={"project_id": call.variables["target_id"]})
        return target_project_id(call)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show the limits of a project, and its usage if `usage` is set."""
        target_id = self._target(call)
        usage = query_flag(call, "usage")
        async with self._database.read() as db:
            limits = await QUOTA.get_limits(db, target_id)
            used = await QUOTA.get_usage(db, target_id) if usage else {}
        quota_body: JsonObject = dict(limits)
        if usage:
            quota_body = {
                name: {"limit": limit, "in_use": used.get(name, 0), "reserved": 0}
                for name, limit in limits.items()
            }
        return {"quota_set": {"id": target_id, **quota_body}}

    async def defaults(self, call: ApiRequest) -> JsonObject:
        """Show the default limits, which apply to a project without overrides."""
        target_id = self._target(call)
        async with self._database.read() as db:
            limits = await QUOTA.get_defaults(db)
        return {"quota_set": {"id": target_id, **limits}}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update the given limits of a project."""
        target_id = self._target(call)
        async with self._database.write() as db:
            limits = await QUOTA.get_limits(db, target_id)
            changes = parse_limits(call.body_as(JsonObject), limits)
            await QUOTA.set_limits(db, target_id, changes)
        return {"quota_set": limits | changes}

    async def delete(self, call: ApiRequest) -> None:
        """Reset the limits of a project to the defaults."""
        target_id = self._target(call)
        async with self._database.write() as db:
            await QUOTA.reset(db, target_id)


class QuotaClasses(Handlers):
    """Handlers for quota classes. The `default` class applies to every project."""

    def routes(self) -> list[Route]:
        item_path, rule = "/os-quota-class-sets/{class_name}", "volume_extension:quota_classes"
        return [
            Route("GET", item_path, f"{rule}:get", self.show),
            Route("PUT", item_path, f"{rule}:update", self.update, 200, CLASS_SET_BODY),
        ]

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show the limits of a quota class."""
        call.allow()
        name = call.variables["class_name"]
        async with self._database.read() as db:
            limits = await QUOTA.get_defaults(db, name)
        return {"quota_class_set": {"id": name, **limits}}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update the given limits of a quota class."""
        call.allow()
        name = call.variables["class_name"]
        if len(name) > 255:
            raise bad_request("The name of the class is too long.")
        async with self._database.write() as db:
            limits = await QUOTA.get_defaults(db, name)
            changes = parse_limits(call.body_as(JsonObject), limits)
            await QUOTA.set_class_limits(db, name, changes)
        return {"quota_class_set": limits | changes}


class Limits(Handlers):
    """Handler for the absolute limits and usage of a project."""

    def routes(self) -> list[Route]:
        return [Route("GET", "/limits", "limits_extension:used_limits", self.show)]

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show the limits and usage of the caller's project.

        From microversion 3.39, an administrator can specify another project.
        """
        call.allow(of={"project_id": call.identity.project_id})
        project_id = call.identity.project_id
        other = call.query.get("project_id") or call.query.get("tenant_id")
        if other and call.microversion >= (3, 39) and call.is_allowed("context_is_admin"):
            project_id = other
        async with self._database.read() as db:
            limits = await QUOTA.get_limits(db, project_id)
            values = {"limit": limits, "used": await QUOTA.get_usage(db, project_id)}
        absolute = {name: values[kind][resource] for name, (kind, resource) in ABSOLUTE.items()}
        return {"limits": {"rate": [], "absolute": absolute}}
