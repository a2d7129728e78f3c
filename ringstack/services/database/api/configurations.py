"""The routes for configuration groups."""

from __future__ import annotations

from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.route import Route
from core.api.validation import InvalidField, wrapped
from core.json_types import JsonObject
from core.service.base import Component
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.database.api.bodies import ConfigurationBody
from ringstack.services.database.api.common import (
    authorized,
    in_project,
    list_rows,
    rejecting,
    wait_for_agents,
)
from ringstack.services.database.api.offerings import find_version, stable_id
from ringstack.services.database.api.views import format_time
from ringstack.services.database.datastores import DATASTORES, check_setting
from ringstack.services.database.lifecycle import operations
from ringstack.services.database.service import Service
from ringstack.services.database.tables import (
    QUOTA,
    ConfigurationRow,
    InstanceRow,
    configuration,
    instance,
)


async def check_attachable(db: Connection, group_id: str, project_id: str, engine: str) -> None:
    """Raise a Fault unless a configuration group suits a project's instance of an engine."""
    group = await in_project(db, configuration, group_id, project_id)
    if group["engine"] != engine:
        raise bad_request(
            f"Datastore Version on Configuration {group['engine']} does not match the Datastore "
            f"Version on the instance {engine}."
        )


class Configurations(Component[Service]):
    """Configuration groups. A change reaches every instance that uses the group."""

    def routes(self) -> list[Route]:
        """Return the routes."""
        body, path = wrapped("configuration", ConfigurationBody), "/configurations/{id}"
        return [
            Route("GET", "/configurations", "configuration:index", self._index),
            Route("POST", "/configurations", "configuration:create", self._create, 200, body),
            Route("GET", path, "configuration:show", self._show),
            Route("PUT", path, "configuration:update", self._update, 202, body),
            Route("PATCH", path, "configuration:edit", self._update, 200, body),
            Route("DELETE", path, "configuration:delete", self._delete, 202),
            Route("GET", f"{path}/instances", "configuration:instances", self._instances),
            Route("GET", "/instances/{id}/configuration", "instance:configuration", self._applied),
        ]

    async def _index(self, call: ApiRequest) -> JsonObject:
        async def view(groups: list[ConfigurationRow]) -> list[JsonObject]:
            return [_view(row) for row in groups]

        call.allow()
        is_owned = configuration.c.project_id == call.identity.project_id
        async with self._database.read() as db:
            return await list_rows(db, call, "configurations", configuration, is_owned, view=view)

    async def _create(self, call: ApiRequest) -> JsonObject:
        call.allow()
        service, body = self._service, call.body_as(ConfigurationBody)
        for key in sorted({"name", "values"} - body.keys()):
            raise InvalidField(("configuration", key), kind="missing")
        async with self._database.shared_transaction() as db:
            image = await find_version(db, service, body.get("datastore", {}))
            row: ConfigurationRow = {
                "id": service.new_id(),
                "project_id": call.identity.project_id,
                "name": body["name"],
                "description": body.get("description") or "",
                "engine": image.engine,
                "version": image.version,
                "settings": _settings(image.engine, body),
                "created_us": service.now_us(),
                "updated_us": service.now_us(),
            }
            await QUOTA.check(db, row["project_id"], {"configurations": 1})
            await rows.insert(db, configuration, row)
        return {"configuration": _view(row) | {"values": row["settings"], "instance_count": 0}}

    async def _show(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            row = await authorized(db, call, configuration)
            count = await rows.count(db, instance, instance.c.configuration_id == row["id"])
        return {"configuration": _view(row) | {"values": row["settings"], "instance_count": count}}

    async def _update(self, call: ApiRequest) -> None:
        service, body = self._service, call.body_as(ConfigurationBody)
        async with self._database.shared_transaction() as db:
            row = await authorized(db, call, configuration)
            if body.get("datastore", {}).get("type", row["engine"]) != row["engine"]:
                raise bad_request("The datastore of a configuration group cannot be changed.")
            is_replaced = call.route.method == "PUT" and "values" in body
            settings = ({} if is_replaced else row["settings"]) | _settings(row["engine"], body)
            changes: Partial[ConfigurationRow] = {
                "name": body.get("name", row["name"]),
                "description": body.get("description", row["description"]) or "",
                "settings": settings,
                "updated_us": service.now_us(),
            }
            await rows.update(db, configuration, row["id"], changes)
            members = await rows.filter_by(db, instance, configuration_id=row["id"])
            for member in members:
                await operations.update_instance(db, service, member, {})
        await wait_for_agents(service, call, [member["id"] for member in members])

    async def _delete(self, call: ApiRequest) -> None:
        async with self._database.write() as db:
            row = await authorized(db, call, configuration)
            if await rows.first_by(db, instance, configuration_id=row["id"]):
                raise bad_request(
                    "A configuration group cannot be deleted if it is associated with one or more "
                    "non-terminated instances. Detach the configuration group from all "
                    "non-terminated instances and please try again."
                )
            await rows.delete(db, configuration, configuration.c.id == row["id"])

    async def _instances(self, call: ApiRequest) -> JsonObject:
        async def view(members: list[InstanceRow]) -> list[JsonObject]:
            return [{"id": member["id"], "name": member["name"]} for member in members]

        async with self._database.read() as db:
            row = await authorized(db, call, configuration)
            is_member = instance.c.configuration_id == row["id"]
            return await list_rows(db, call, "instances", instance, is_member, view=view)

    async def _applied(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            row = await authorized(db, call, instance)
            group = await rows.by_id(db, configuration, row["configuration_id"])
        return {"instance": {"configuration": group["settings"] if group else {}}}


def _settings(engine: str, body: ConfigurationBody) -> JsonObject:
    values = body.get("values", {}).items()
    with rejecting(422):
        return {name: check_setting(DATASTORES[engine], name, value) for name, value in values}


def _view(row: ConfigurationRow) -> JsonObject:
    return {
        "id": row["id"],
        "name": row["name"],
        "description": row["description"] or None,
        "datastore_name": row["engine"],
        "datastore_version_id": stable_id(row["engine"], row["version"]),
        "datastore_version_name": row["version"],
        "datastore_version_number": row["version"],
        "created": format_time(row["created_us"]),
        "updated": format_time(row["updated_us"]),
    }
