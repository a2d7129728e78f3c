"""The routes for instances and their actions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial

from core.api.action import Action, Actions
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.route import Route
from core.api.validation import wrapped
from core.json_types import JsonObject
from core.service.base import Component
from core.sql.database import Connection
from ringstack.services.database.api import accounts, bodies, creation
from ringstack.services.database.api.common import authorized, list_rows, wait_for_agents
from ringstack.services.database.api.configurations import check_attachable
from ringstack.services.database.api.offerings import find_flavor, find_version
from ringstack.services.database.api.views import instance_views
from ringstack.services.database.lifecycle import operations
from ringstack.services.database.service import Service
from ringstack.services.database.tables import InstanceRow, instance

Operation = Callable[[Connection, Service, InstanceRow], Awaitable[None]]
MGMT = "ringstack:mgmt"
SIMPLE_ACTIONS: dict[str, Operation] = {
    "restart": operations.restart,
    "promote_to_replica_source": operations.promote,
    "eject_replica_source": operations.eject,
    "reset_status": operations.reset_status,
}


class Instances(Component[Service]):
    """Instances, for their project and, below `/mgmt`, for administrators."""

    def routes(self) -> list[Route]:
        """Return the routes."""
        path, changes = "/instances/{id}", wrapped("instance", bodies.InstanceChanges)
        new, delete = wrapped("instance", bodies.NewInstance), operations.delete_instance
        actions = [
            Action(name, f"instance:{name}", partial(self._run, operation))
            for name, operation in SIMPLE_ACTIONS.items()
        ]
        actions.append(Action("resize", "instance:resize_flavor", self._resize, body=bodies.Resize))
        admin_actions = [
            Action("reboot", MGMT, partial(self._run, operations.reboot)),
            Action("rebuild", MGMT, self._rebuild, body=bodies.Rebuild),
        ]
        return [
            Route("GET", "/instances", "instance:index", self._index),
            Route("GET", "/instances/detail", "instance:detail", self._index),
            Route("POST", "/instances", "instance:create", self._create, 200, new),
            Route("GET", path, "instance:show", self._show),
            Route("PUT", path, "instance:update", self._update, 202, changes),
            Route("PATCH", path, "instance:edit", self._update, 202, changes),
            Route("DELETE", path, "instance:delete", partial(self._run, delete), 202),
            Actions("POST", f"{path}/action", actions).route,
            Route("GET", "/mgmt/instances", MGMT, self._index),
            Route("GET", f"/mgmt{path}", MGMT, self._show),
            Actions("POST", f"/mgmt{path}/action", admin_actions).route,
        ]

    async def _index(self, call: ApiRequest) -> JsonObject:
        call.allow()
        project_id = call.query.get("project_id") if call.rule == MGMT else call.identity.project_id
        conditions = [instance.c.project_id == project_id] if project_id else []
        if call.query.flag("deleted"):
            raise bad_request("Listing deleted instances is not supported.")
        async with self._database.read() as db:
            detailed = call.rule != "instance:index"
            view = partial(instance_views, db, self._service, call, detailed=detailed)
            return await list_rows(db, call, "instances", instance, *conditions, view=view)

    async def _show(self, call: ApiRequest) -> JsonObject:
        async with self._database.read() as db:
            row = await authorized(db, call, instance)
            return {"instance": (await instance_views(db, self._service, call, [row]))[0]}

    async def _create(self, call: ApiRequest) -> JsonObject:
        call.allow()
        service, body = self._service, call.body_as(bodies.NewInstance)
        async with self._database.shared_transaction() as db:
            new, count = await creation.resolve(db, service, call), body.get("replica_count", 1)
            if count > 1 and new.address:
                raise bad_request("Several replicas cannot share one IP address.")
            for number in range(1, count + 1):
                name = new.name if count == 1 else f"{new.name[:250]}-{number}"
                row = await operations.create_instance(db, service, replace(new, name=name))
                await accounts.check_limits(db, row)  # A copy adds to its source's users.
                if schedule := body.get("backup_schedule"):
                    await self._schedule(db, row, schedule)
            return {"instance": (await instance_views(db, service, call, [row]))[0]}

    async def _schedule(
        self, db: Connection, row: InstanceRow, schedule: bodies.Schedule | None
    ) -> None:
        time, days = (schedule["time"], schedule["retention_days"]) if schedule else ("", 0)
        await operations.set_backup_schedule(db, self._service, row, time, days)

    async def _update(self, call: ApiRequest) -> None:
        service, body = self._service, call.body_as(bodies.InstanceChanges)
        if not body and call.route.method == "PUT":
            body = {"configuration": None}  # Gophercloud detaches a group with an empty object.
        async with self._database.shared_transaction() as db:
            row = await authorized(db, call, instance)
            if "name" in body:
                await operations.update_instance(db, service, row, {"name": body["name"]})
            if "configuration" in body:
                await self._attach(db, row, body["configuration"] or "")
            if "backup_schedule" in body:
                await self._schedule(db, row, body["backup_schedule"])
            if access := body.get("access"):
                is_public = access.get("is_public", row["is_public"])
                cidrs = access.get("allowed_cidrs", row["allowed_cidrs"]) or ()
                await operations.set_access(
                    db, service, row, is_public=is_public, allowed_cidrs=cidrs
                )
            if "replica_of" in body:
                await operations.detach_replica(db, service, row)
            if version := body.get("datastore_version"):
                image = await find_version(db, service, {"type": row["engine"], "version": version})
                await operations.rebuild(db, service, row, image, "UPGRADE")
        if "configuration" in body:
            await wait_for_agents(service, call, [row["id"]])

    async def _attach(self, db: Connection, row: InstanceRow, group_id: str) -> None:
        if group_id:
            operations.check_ready(row, "BACKUP", "ERROR")
            await check_attachable(db, group_id, row["project_id"], row["engine"])
            if row["configuration_id"] not in {"", group_id}:
                raise bad_request(
                    f"Instance {row['id']} already has a Configuration Group attached: "
                    f"{row['configuration_id']}."
                )
        await operations.update_instance(db, self._service, row, {"configuration_id": group_id})

    async def _run(self, operation: Operation, call: ApiRequest) -> None:
        async with self._database.shared_transaction() as db:
            await operation(db, self._service, await authorized(db, call, instance))

    async def _resize(self, call: ApiRequest) -> None:
        service, body = self._service, call.body_as(bodies.Resize)
        if len(body) != 1 or body.get("volume", {}).get("type"):
            raise bad_request("Specify either flavorRef or the volume's size.")
        call.rule = "instance:resize_volume" if "volume" in body else call.rule
        async with self._database.shared_transaction() as db:
            row = await authorized(db, call, instance)
            if "volume" in body:
                await operations.resize_volume(db, service, row, body["volume"]["size"])
                return
            images = await service.guests.images(db, row["engine"])
            image = next((image for image in images if image.id == row["image_id"]), None)
            flavor = await find_flavor(db, body["flavorRef"], row["project_id"], image)
            await operations.resize_flavor(db, service, row, flavor["id"], flavor["ram_mb"])

    async def _rebuild(self, call: ApiRequest) -> None:
        image_id = call.body_as(bodies.Rebuild)["image_id"]
        async with self._database.shared_transaction() as db:
            row = await authorized(db, call, instance)
            images = {i.id: i for i in await self._service.guests.images(db, row["engine"])}
            if image_id not in images:
                raise bad_request(f"Image {image_id} is not a guest image of {row['engine']}.")
            await operations.rebuild(db, self._service, row, images[image_id])
