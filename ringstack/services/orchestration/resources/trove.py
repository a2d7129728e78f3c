"""`OS::Trove::Instance`, a database instance with its databases and users.

An instance runs one action at a time. An update therefore stores its slow changes in the resource
data, and `check_create_complete` starts each of them when the previous one has ended.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, ClassVar
from urllib.parse import quote

from core.errors import Refused, Unavailable
from core.json_types import JsonObject
from core.sql import rows
from ringstack.services.orchestration.db.stacks import FAILED, RECOVERABLE, RESOURCES, ROLLBACK
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    REQUIRED_STRING,
    Disruption,
    Property,
    ResourceContext,
    not_implemented,
    optional_strings,
)
from ringstack.services.orchestration.resources.rest_resource import RestResource
from ringstack.services.orchestration.template.resolver import has_unknown

FLAVORS, NETWORKS = "/compute/v2.1/flavors", "/network/v2.0/networks"
# Keys in the resource data: the values that an update must reach, and the properties among them
# for which no action has started.
TARGETS, QUEUED = "targets", "queued"
DATABASE = {"name": REQUIRED_STRING, **optional_strings("character_set", "collate")}
USER = {
    **dict.fromkeys(("name", "password"), REQUIRED_STRING),
    "host": Property(),
    "databases": Property("list", required=True),
}
NETWORK = {
    "network": Property(required=True, refers="network"),
    "fixed_ip": Property(),
    **not_implemented("port"),
}


def _without_nulls(fields: Mapping[str, Any]) -> JsonObject:
    return {name: value for name, value in fields.items() if value not in (None, "", [], {})}


def _by_name(items: list[JsonObject] | None) -> dict[str, JsonObject]:
    return {item["name"]: item for item in items or ()}


def _user_body(user: JsonObject) -> JsonObject:
    return _without_nulls({**user, "databases": [{"name": name} for name in user["databases"]]})


def _user_path(user: JsonObject) -> str:
    return "/users/" + quote(f"{user['name']}@{user.get('host') or '%'}", safe="")


def _slow_properties(instance: JsonObject) -> JsonObject:
    """Return the current values of the properties that only an action can change."""
    return {
        "replica_of": instance.get("replica_of", {}).get("id"),
        "size": instance["volume"]["size"],
        "flavor": instance["flavor"]["id"],
        "datastore_version": instance["datastore"]["version"],
    }


def _action_for(name: str, value: Any) -> tuple[str, str, JsonObject]:
    """Return the method, path suffix and body that change one of the `_slow_properties`."""
    actions: dict[str, tuple[str, str, JsonObject]] = {
        "replica_of": ("PUT", "", {"instance": {"replica_of": ""}}),
        "size": ("POST", "/action", {"resize": {"volume": {"size": value}}}),
        "flavor": ("POST", "/action", {"resize": {"flavorRef": value}}),
        "datastore_version": ("PATCH", "", {"instance": {"datastore_version": value}}),
    }
    return actions[name]


class Instance(RestResource):
    """OS::Trove::Instance."""

    path, singular = "/instances", "instance"
    busy_statuses = frozenset(
        {"BUILD", "REBOOT", "REBUILD", "RESIZE", "BACKUP", "PROMOTE", "EJECT", "DETACH", "UPGRADE"}
    )
    failed_statuses = frozenset({"ERROR", "SHUTDOWN"})
    undeletable = busy_statuses - {"BUILD"}
    attributes: ClassVar = {
        "hostname": "the instance's IP address",
        "href": "the instance's URL in the Database API",
    }
    properties: ClassVar = {
        "name": Property(change=IN_PLACE),
        "flavor": Property(required=True, change=IN_PLACE, refers="flavor"),
        "size": Property("integer", required=True, minimum=1, description="GiB", change=IN_PLACE),
        "databases": Property("list", default=[], parts=DATABASE, change=IN_PLACE),
        "users": Property("list", default=[], parts=USER, change=IN_PLACE),
        "datastore_type": Property(change=REPLACE),
        "datastore_version": Property(change=IN_PLACE),
        "networks": Property("list", default=[], parts=NETWORK, change=REPLACE),
        "availability_zone": Property(change=REPLACE),
        "restore_point": Property(description="the ID of a backup", change=REPLACE),
        "replica_of": Property(change=REPLACE),
        # Heat creates further replicas, but never deletes them.
        "replica_count": Property("integer", minimum=1, maximum=1, change=IN_PLACE),
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, and require that users refer only to listed databases."""
        validated = super().validate_properties(values, location)
        users, databases = validated["users"], validated["databases"]
        if has_unknown(databases) or not isinstance(users, list):
            return validated
        for user in (user for user in users if isinstance(user, dict)):
            if has_unknown(user["databases"]):
                continue
            if missing := sorted({*map(str, user["databases"])} - _by_name(databases).keys()):
                text = f"Database {missing} specified for user does not exist in databases."
                raise TemplateFault(text, f"{location}.users")
        return validated

    def update_behaviours(
        self, before: Mapping[str, Any], after: Mapping[str, Any]
    ) -> dict[str, str]:
        """Return the update behaviours. Unlike in Heat, these changes keep the instance's data.

        They are the removal of `restore_point` or `replica_of`, and the addition or removal of
        `datastore_type`.
        """
        changes = super().update_behaviours(before, after)
        if not after.get("restore_point"):
            changes.pop("restore_point", None)
        for name in changes.keys() & {"replica_of", "datastore_type"}:
            if not after.get(name) or (name == "datastore_type" and not before.get(name)):
                changes[name] = IN_PLACE
        return changes

    def ignored_properties(self, after: Mapping[str, Any]) -> Collection[str]:
        """Ignore the removal of `restore_point`, which matters only at creation."""
        return () if after.get("restore_point") else ("restore_point",)

    def rollback_properties(
        self, current: Mapping[str, Any], restored: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Keep the changes that cannot be undone: a larger volume, an upgrade and a detachment."""
        names = ["size", "datastore_version"] + ([] if current["replica_of"] else ["replica_of"])
        return {**restored, **{name: current[name] for name in names}}

    def disruption(self, after: Mapping[str, Any], changed: Collection[str]) -> Disruption | None:
        """Return "resize" for the changes that restart the instance."""
        del after
        return "resize" if {"flavor", "datastore_version"} & {*changed} else None

    async def request(
        self, context: ResourceContext, method: str, target: str, body: Any = None
    ) -> Any:
        """Call the Database API. `target` is relative to the project's URL."""
        base = f"/database/v1.0/{context.stack['project_id']}"
        return await context.request(method, base + target, body)

    async def _call(
        self, context: ResourceContext, method: str, suffix: str, body: Any = None
    ) -> Any:
        return await self.request(context, method, f"{self.path}/{context.id}{suffix}", body)

    async def _flavor_id(self, context: ResourceContext) -> str:
        return await context.find(FLAVORS, "flavors", context.properties["flavor"])

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Convert the properties to the body of a create request."""
        nics = []
        for nic in properties["networks"]:
            network_id = await context.find(NETWORKS, "networks", nic["network"])
            nics.append(_without_nulls({"net-id": network_id, "v4-fixed-ip": nic.get("fixed_ip")}))
        datastore = {key: properties[f"datastore_{key}"] for key in ("type", "version")}
        body = {
            **{name: properties[name] for name in ("name", "availability_zone", "replica_of")},
            "flavorRef": await self._flavor_id(context),
            "volume": {"size": properties["size"]},
            "datastore": _without_nulls(datastore),
            "nics": nics,
            "databases": [_without_nulls(database) for database in properties["databases"]],
            "users": [_user_body(user) for user in properties["users"]],
            "restorePoint": _without_nulls({"backupRef": properties["restore_point"]}),
        }
        return _without_nulls(body)

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Apply the name, databases and users, and queue the other changes.

        Raises:
            Unavailable: The instance is running an action.
            Refused: The volume would shrink, or the datastore is not the instance's.
        """
        instance, values = await self.show(context), context.properties
        if instance["status"] in self.busy_statuses:
            raise Unavailable("Busy", f"the instance is in status {instance['status']}")
        current, datastore = _slow_properties(instance), instance["datastore"]["type"]
        if changed.get("datastore_type") not in {None, "", datastore}:
            text = f"the instance runs {datastore}: rename the resource to replace it"
            raise Refused("NotSupported", text)
        if changed.get("size", current["size"]) < current["size"]:
            raise Refused("NotSupported", f"the volume of {current['size']} GiB cannot shrink")
        if "name" in changed:
            name = values["name"] or context.generated_name()
            await self._call(context, "PUT", "", {"instance": {"name": name}})
        if changed.keys() & {"databases", "users"}:
            await self._update_contents(context)
        names = {*changed}
        # After a failure, the stored properties already have the values that were not reached.
        if context.row["status"] == FAILED:
            names |= context.data.get(TARGETS, {}).keys()
        if context.stack["action"] == ROLLBACK:
            names &= {"flavor"}
        targets = {name: values[name] or None for name in current if name in names}
        if "flavor" in targets:
            targets["flavor"] = await self._flavor_id(context)
        if version := targets.pop("datastore_version", None):  # It may be an ID or a prefix.
            path = f"/datastores/{datastore}/versions/{quote(version, safe='')}"
            response = await self.request(context, "GET", path)
            targets["datastore_version"] = response["version"]["name"]
        context.data[TARGETS] = targets
        context.data[QUEUED] = [name for name in targets if targets[name] != current[name]]

    async def _update_contents(self, context: ResourceContext) -> None:
        """Update the databases and users. Those that no template has listed are not deleted."""
        before, after = context.row["properties"], context.properties
        databases, users = _by_name(after["databases"]), _by_name(after["users"])
        existing_databases = await self._list(context, "databases")
        existing_users, old_users = await self._list(context, "users"), _by_name(before["users"])
        for name in databases.keys() - existing_databases.keys():
            body = {"databases": [_without_nulls(databases[name])]}
            await self._call(context, "POST", "/databases", body)
        for name, user in users.items():
            if name not in existing_users:
                await self._call(context, "POST", "/users", {"users": [_user_body(user)]})
            elif user != old_users.get(name):
                old_password = old_users.get(name, {}).get("password")
                await self._update_user(context, existing_users[name], user, old_password)
        for name in (old_users.keys() - users.keys()) & existing_users.keys():
            await self._call(context, "DELETE", _user_path(existing_users[name]))
        # A database that the failed update listed may be older than that update, or already in use.
        if context.stack["action"] == ROLLBACK:
            return
        removed = _by_name(before["databases"]).keys() - databases.keys()
        for name in removed & existing_databases.keys():
            await self._call(context, "DELETE", f"/databases/{quote(name, safe='')}")

    async def _list(self, context: ResourceContext, kind: str) -> dict[str, JsonObject]:
        items: dict[str, JsonObject] = {}
        query = ""
        while True:
            page = await self._call(context, "GET", f"/{kind}{query}")
            items |= _by_name(page[kind])
            links = [link["href"] for link in page.get("links", ()) if link["rel"] == "next"]
            if not links:
                return items
            query = f"?{links[0].partition('?')[2]}"

    async def _update_user(
        self,
        context: ResourceContext,
        existing: JsonObject,
        user: JsonObject,
        old_password: str | None,
    ) -> None:
        path, granted = _user_path(existing), _by_name(existing["databases"]).keys()
        if grants := [{"name": name} for name in user["databases"] if name not in granted]:
            await self._call(context, "PUT", f"{path}/databases", {"databases": grants})
        for name in granted - {*user["databases"]}:
            await self._call(context, "DELETE", f"{path}/databases/{quote(name, safe='')}")
        fields = {"host": user.get("host") or "%"}
        # Sending an unchanged password would undo a change that the user made in SQL.
        if user["password"] != old_password or context.row["status"] == FAILED:
            fields["password"] = user["password"]
        await self._call(context, "PUT", path, {"user": fields})

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True once the instance is ready. Start the next queued change, if there is one.

        Raises:
            Refused: The instance has failed, or an action ended without its result.
        """
        instance = await self.show(context)
        if instance["status"] in self.failed_statuses:
            raise Refused("Failed", self.failure_reason(instance))
        if instance["status"] in self.busy_statuses:
            return False
        if context.data.get(QUEUED):
            await self._start_queued_change(context)
            return False
        current = _slow_properties(instance)
        for name, value in context.data.get(TARGETS, {}).items():
            if current[name] != value:
                reason = self.failure_reason(instance)
                raise Refused("Failed", f"{name} could not be changed: {reason}")
        return True

    async def _start_queued_change(self, context: ResourceContext) -> None:
        async with context.service.database.shared_transaction() as db:
            row = await rows.by_id(db, RESOURCES, context.row["id"])
            if row is None or row["data"] != context.row["data"]:
                return  # Another pass has started the change.
            name, *remaining = row["data"][QUEUED]
            await self._call(context, *_action_for(name, row["data"][TARGETS][name]))
            data = {**row["data"], QUEUED: remaining}
            await rows.update(db, RESOURCES, row["id"], {"data": data})

    async def check_health(self, context: ResourceContext) -> None:
        """Raise Refused if the instance has failed. The status ERROR causes no replacement."""
        instance = await self.show(context)
        if instance["status"] in self.failed_statuses:
            prefix = RECOVERABLE if instance["status"] == "ERROR" else ""
            raise Refused("Failed", prefix + self.failure_reason(instance))

    async def remove(self, context: ResourceContext) -> None:
        """Start deleting the instance, unless its deletion is in progress."""
        if (await self.show(context))["status"] != "SHUTDOWN":
            await super().remove(context)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the instance's address and URL."""
        instance = await self.show(context)
        href = next((link["href"] for link in instance["links"] if link["rel"] == "self"), None)
        return {
            "hostname": next(iter(instance.get("ip", ())), None),
            "href": href,
            "show": instance,
        }


RESOURCE_TYPES = {"OS::Trove::Instance": Instance()}
