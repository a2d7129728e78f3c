"""Software deployments: a configuration that an agent in a server carries out, and what it says of it.

The agent (`os-collect-config` with Heat's hooks) asks for its work at the server's own address, and answers at the deployment's; both are at the
metadata address and have a secret, so that no guest needs credentials. See `stackd.resources.wait_conditions`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping
from typing import Any, ClassVar

from core.errors import NotFound, Refused
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from stackd.db import software_configs, software_deployments, stacks
from stackd.resources.base import IN_PLACE, REPLACE, Property, ResourceContext, ResourceType
from stackd.resources.nested import ResourceGroup
from stackd.resources.wait_conditions import Handle
from stackd.template.definition import LATER
from stackd.template.functions import UNKNOWN

ACTIONS = (stacks.CREATE, stacks.UPDATE, stacks.DELETE, stacks.SUSPEND, stacks.RESUME)
NO_SIGNAL = "NO_SIGNAL"
TRANSPORTS = ("CFN_SIGNAL", "TEMP_URL_SIGNAL", "HEAT_SIGNAL", NO_SIGNAL)  # all but the last: ours
SERVERS = "/compute/v2.1/servers"


class Deployment(Handle):
    """OS::Heat::SoftwareDeployment."""

    only_waits = any_attribute = True
    properties: ClassVar = {
        "config": Property(change=IN_PLACE),
        "server": Property(required=True, change=REPLACE),
        "input_values": Property("map", default={}, change=IN_PLACE),
        "actions": Property(
            "list", default=[stacks.CREATE, stacks.UPDATE], change=IN_PLACE, allowed=ACTIONS
        ),
        "name": Property(change=IN_PLACE),
        "signal_transport": Property(
            default=TRANSPORTS[0], allowed=TRANSPORTS, unbuilt=("ZAQAR_SIGNAL",), change=REPLACE
        ),
    }
    attributes: ClassVar = {
        software_deployments.STDOUT: "what it has written",
        software_deployments.STDERR: "what went wrong",
        software_deployments.STATUS_CODE: "how it has ended",
    }

    async def create(self, task: ResourceContext) -> str:
        """For the agent's next look."""
        name = await super().create(task)
        await self._deploy(task, stacks.CREATE)
        return name

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Once more."""
        del changed
        await self._deploy(task, stacks.UPDATE)

    async def act(self, task: ResourceContext, action: str) -> None:
        """Once more, if it is wanted then."""
        await self._deploy(task, action)

    async def has_acted(self, task: ResourceContext, action: str) -> bool:
        """When the agent says so."""
        del action
        return await self.is_ready(task)

    async def _deploy(self, task: ResourceContext, action: str) -> None:
        """Give the server a configuration of its own, with all values in it. Raises NotFound."""
        given, table = task.properties, software_deployments.TABLE
        async with task.service.database.write() as db:
            source = await self._source(db, task)
            if action not in (software_deployments.actions_of(source) or given["actions"]):
                return
            config = software_configs.new_row(task.service, task.stack["project_id"], "")
            config |= {name: source[name] for name in ("group", "outputs", "options", "structured")}
            config["name"] = given["name"] or source["name"] or task.own_name()
            config["inputs"] = software_deployments.with_values(
                source["inputs"], given["input_values"]
            ) + self._own_inputs(task, action)
            config["config"] = self.text(source, config["inputs"], given)
            await rows.insert(db, software_configs.TABLE, config)
            waits = given["signal_transport"] != NO_SIGNAL
            columns = {
                "config_id": config["id"],
                "action": action,
                "status": "IN_PROGRESS" if waits else "COMPLETE",
                "status_reason": "Deploy data available",
                "input_values": given["input_values"],
                "updated_us": task.service.now_us(),
            }
            before = await rows.by_id(db, table, task.row["id"])
            if before is None:
                columns |= {"id": task.row["id"], "server_id": given["server"]}
                row = software_deployments.new_row(
                    task.service, task.stack["project_id"], **columns
                )
                await rows.insert(db, table, row)
            else:
                await rows.update(db, table, before["id"], columns)
                await rows.delete(
                    db, software_configs.TABLE, software_configs.TABLE.c.id == before["config_id"]
                )

    async def _source(self, db: Connection, task: ResourceContext) -> Row:
        """The configuration that it names; without one, an empty one."""
        name = task.properties["config"]
        if not name:
            return software_configs.new_row(task.service, task.stack["project_id"], "")
        found = await rows.by_id(db, software_configs.TABLE, name)
        if found is None or found["project_id"] != task.stack["project_id"]:
            raise NotFound("NotFound", f"Software config with id {name[:80]} not found")
        return found

    def _own_inputs(self, task: ResourceContext, action: str) -> list[Row]:
        """What the agent's hooks want to know, and where they answer."""
        stack, given = task.stack, task.properties
        values = {
            "deploy_server_id": given["server"],
            "deploy_action": action,
            "deploy_stack_id": f"{stack['name']}/{stack['id']}",
            "deploy_resource_name": task.row["name"],
            "deploy_signal_transport": given["signal_transport"],
        }
        if given["signal_transport"] != NO_SIGNAL:
            values |= {"deploy_signal_id": self.url(task), "deploy_signal_verb": "POST"}
        return [{"name": name, "type": "String", "value": one} for name, one in values.items()]

    def text(self, source: Row, inputs: list[Row], given: Mapping[str, Any]) -> str:
        """What is deployed. Pure."""
        del inputs, given
        return str(source["config"])

    async def _row(self, task: ResourceContext) -> Row | None:
        async with task.service.database.read() as db:
            return await rows.by_id(db, software_deployments.TABLE, task.row["id"])

    async def is_ready(self, task: ResourceContext) -> bool:
        """When the agent has answered. Raises Refused with its words when that was a failure."""
        row = await self._row(task)
        if row is None or (row["action"] in stacks.ROUNDS and row["action"] != task.row["action"]):
            return True  # what came of an earlier suspension is no answer to this
        if row["status"] == "FAILED":
            raise Refused("Failed", f"Deployment to server failed: {row['status_reason']}")
        return bool(row["status"] == "COMPLETE")

    def heard(self, data: Row, payload: Mapping[str, Any]) -> tuple[Row, str]:
        """The agent's answer."""
        code = str(payload.get(software_deployments.STATUS_CODE) or 0)
        words = "succeeded" if code == "0" else f"failed ({code})"
        return {**data, "told": dict(payload)}, f"Signal: deployment {words}"

    async def follow(self, db: Connection, task: ResourceContext) -> None:
        """Keep what came of it; an answer that nobody waits for changes nothing."""
        told = task.data.pop("told")
        await rows.update(db, stacks.RESOURCES, task.row["id"], {"data": task.data})
        row = await rows.by_id(db, software_deployments.TABLE, task.row["id"])
        if row is None or row["status"] != "IN_PROGRESS":
            return
        config = await rows.by_id(db, software_configs.TABLE, row["config_id"])
        columns = software_deployments.outcome((config or {}).get("outputs") or (), told)
        columns["updated_us"] = task.service.now_us()
        await rows.update(db, software_deployments.TABLE, row["id"], columns)

    def foretold(self, told: Row, after: Mapping[str, Any], changed: Collection[str]) -> Row:
        """The agent answers once more."""
        del changed
        if after["actions"] is not UNKNOWN and stacks.UPDATE not in after["actions"]:
            return told
        return dict.fromkeys(told, UNKNOWN) | {LATER: True}

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """What the agent has said, by the names of outputs; null for those that it has left out."""
        async with task.service.database.read() as db:
            row = await rows.by_id(db, software_deployments.TABLE, task.row["id"])
            config = await rows.by_id(db, software_configs.TABLE, row["config_id"]) if row else None
        outputs = [str(one.get("name")) for one in (config or {}).get("outputs") or ()]
        return dict.fromkeys((*self.attributes, *outputs)) | (row["output_values"] if row else {})

    async def remove(self, task: ResourceContext) -> None:
        """Have the server undo it, if that is wanted."""
        with contextlib.suppress(NotFound):  # nobody knows any more what was deployed
            await self._deploy(task, stacks.DELETE)

    async def is_gone(self, task: ResourceContext) -> bool:
        """When that has been done, or the server has gone; then it is taken from the server's list."""
        row = await self._row(task)
        if row is None:
            return True
        is_asked = row["action"] == stacks.DELETE and await self._is_there(task)
        if is_asked and not await self.is_ready(task):
            return False
        async with task.service.database.write() as db:
            await rows.delete(
                db, software_deployments.TABLE, software_deployments.TABLE.c.id == row["id"]
            )
            await rows.delete(
                db, software_configs.TABLE, software_configs.TABLE.c.id == row["config_id"]
            )
        return True

    async def _is_there(self, task: ResourceContext) -> bool:
        try:
            await task.ask("GET", f"{SERVERS}/{task.properties['server']}")
        except NotFound:
            return False
        return True


class StructuredDeployment(Deployment):
    """OS::Heat::StructuredDeployment: the values stand in the configuration itself."""

    properties: ClassVar = {
        **Deployment.properties,
        "input_key": Property(default="get_input", change=IN_PLACE),
        "input_values_validate": Property(
            default="LAX", allowed=("LAX", "STRICT"), change=IN_PLACE
        ),
    }

    def text(self, source: Row, inputs: list[Row], given: Mapping[str, Any]) -> str:
        """With its values. Raises Refused for an input without one, if it is strict."""
        values = {str(one["name"]): one["value"] for one in inputs}
        missing = [name for name, one in values.items() if one is None]
        if missing and given["input_values_validate"] == "STRICT":
            raise Refused("Refused", f"the input {missing[0]} has no value")
        config = software_configs.shown(source)["config"] if source["structured"] else {}
        return software_deployments.text_of(
            software_deployments.filled(config, given["input_key"], values)
        )

    async def _source(self, db: Connection, task: ResourceContext) -> Row:
        """An object, also when it names none."""
        found = await super()._source(db, task)
        return found if task.properties["config"] else {**found, "structured": True, "config": "{}"}


class DeploymentGroup(ResourceGroup):
    """OS::Heat::SoftwareDeploymentGroup: a configuration for several servers, by names of their own."""

    member: ClassVar[str] = "OS::Heat::SoftwareDeployment"
    properties: ClassVar = {
        **{name: one for name, one in Deployment.properties.items() if name != "server"},
        "servers": Property("map", required=True, change=IN_PLACE),
    }
    attributes: ClassVar = {
        "deploy_stdouts": "of each, by name",
        "deploy_stderrs": "of each, by name",
        "deploy_status_codes": "of each, by name",
    }

    def resources(self, task: ResourceContext) -> dict[str, Any]:
        """A deployment for each server."""
        given = {name: task.properties[name] for name in self.properties if name != "servers"}
        return {
            name: {"type": self.member, "properties": {**given, "server": server}}
            for name, server in task.properties["servers"].items()
        }

    def examples(self, task: ResourceContext) -> dict[str, Any]:
        """None: its own properties are theirs."""
        del task
        return {}

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Of each output the values of all, by name."""
        held = await self.held(task)
        names = {name for row in held for name in row["attributes"]}
        found = {name: {row["name"]: row["attributes"].get(name) for row in held} for name in names}
        return {**found, **{name: found.get(name[:-1], {}) for name in self.attributes}}


class StructuredDeploymentGroup(DeploymentGroup):
    """OS::Heat::StructuredDeploymentGroup."""

    member = "OS::Heat::StructuredDeployment"
    properties: ClassVar = {
        **{name: one for name, one in StructuredDeployment.properties.items() if name != "server"},
        "servers": Property("map", required=True, change=IN_PLACE),
    }


KINDS: dict[str, ResourceType] = {
    "OS::Heat::SoftwareDeployment": Deployment(),
    "OS::Heat::StructuredDeployment": StructuredDeployment(),
    "OS::Heat::SoftwareDeploymentGroup": DeploymentGroup(),
    "OS::Heat::SoftwareDeployments": DeploymentGroup(),  # its older name
    "OS::Heat::StructuredDeploymentGroup": StructuredDeploymentGroup(),
    "OS::Heat::StructuredDeployments": StructuredDeploymentGroup(),
}
