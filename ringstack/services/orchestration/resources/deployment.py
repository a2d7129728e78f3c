"""Software deployment types: configs that a guest agent applies and reports on.

The agent (`os-collect-config` with Heat's hooks) polls the server's URL for work and reports to the
deployment's URL. Both URLs are on the metadata address and contain a secret, so guests need no
credentials. See `orchestration.resources.wait_conditions`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping
from typing import Any, ClassVar

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.orchestration.db import software_configs, software_deployments, stacks
from ringstack.services.orchestration.resources import zaqar_transport
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    ResourceType,
)
from ringstack.services.orchestration.resources.nested import ResourceGroup
from ringstack.services.orchestration.resources.wait_conditions import Handle, uses_zaqar
from ringstack.services.orchestration.resources.zaqar_transport import ZAQAR_SIGNAL
from ringstack.services.orchestration.tables.config import ConfigRow
from ringstack.services.orchestration.tables.deployment import DeploymentRow
from ringstack.services.orchestration.template.definition import MORE_ATTRIBUTES_LATER
from ringstack.services.orchestration.template.resolver import UNKNOWN

ACTIONS = (stacks.CREATE, stacks.UPDATE, stacks.DELETE, stacks.SUSPEND, stacks.RESUME)
NO_SIGNAL = "NO_SIGNAL"
# All except NO_SIGNAL use this service's signal URL.
TRANSPORTS = ("CFN_SIGNAL", "TEMP_URL_SIGNAL", "HEAT_SIGNAL", NO_SIGNAL)
SERVERS = "/compute/v2.1/servers"


class Deployment(Handle):
    """OS::Heat::SoftwareDeployment: a software config applied to one server."""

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
            default=TRANSPORTS[0],
            allowed=(*TRANSPORTS, ZAQAR_SIGNAL),
            change=REPLACE,
        ),
    }
    attributes: ClassVar = {
        software_deployments.STDOUT: "the standard output of the deployment",
        software_deployments.STDERR: "the standard error of the deployment",
        software_deployments.STATUS_CODE: "the exit status of the deployment",
    }

    async def create(self, context: ResourceContext) -> str:
        """Create the deployment for the agent's next poll."""
        name = await super().create(context)
        await self._deploy(context, stacks.CREATE)
        return name

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Deploy the config again for the UPDATE action."""
        del changed
        await self._deploy(context, stacks.UPDATE)

    async def start_action(self, context: ResourceContext, action: str) -> None:
        """Deploy the config for this action, if the deployment handles it."""
        await self._deploy(context, action)

    async def check_action_complete(self, context: ResourceContext, action: str) -> bool:
        """Return True once the agent has reported completion."""
        del action
        return await self.check_create_complete(context)

    async def _deploy(self, context: ResourceContext, action: str) -> None:
        """Create a per-server copy of the config with all input values and deploy it.

        Raises:
            NotFound: The source config does not exist.
        """
        values, table = context.properties, software_deployments.TABLE
        async with context.service.database.write() as db:
            source = await self._source_config(db, context)
            if action not in (software_deployments.actions_of(source) or values["actions"]):
                return
            config = software_configs.new_row(context.service, context.stack["project_id"], "")
            config |= {"group": source["group"], "structured": source["structured"]}
            config |= {"outputs": source["outputs"], "options": source["options"]}
            config["name"] = values["name"] or source["name"] or context.generated_name()
            config["inputs"] = software_deployments.with_values(
                source["inputs"], values["input_values"]
            ) + self._builtin_inputs(context, action)
            config["config"] = self.config_text(source, config["inputs"], values)
            await rows.insert(db, software_configs.TABLE, config)
            expects_signal = values["signal_transport"] != NO_SIGNAL
            columns: Partial[DeploymentRow] = {
                "config_id": config["id"],
                "action": action,
                "status": "IN_PROGRESS" if expects_signal else "COMPLETE",
                "status_reason": "Deploy data available",
                "input_values": values["input_values"],
                "updated_us": context.service.now_us(),
            }
            existing = await rows.by_id(db, table, context.row["id"])
            if existing is None:
                columns |= {"id": context.row["id"], "server_id": values["server"]}
                columns["project_id"] = context.stack["project_id"]
                row = software_deployments.new_row(context.service, **columns)
                await rows.insert(db, table, row)
            else:
                await rows.update(db, table, existing["id"], columns)
                await rows.delete(
                    db, software_configs.TABLE, software_configs.TABLE.c.id == existing["config_id"]
                )
            await self._notify_server(db, context)

    async def _notify_server(self, db: Connection, context: ResourceContext) -> None:
        project_id, server_id = context.stack["project_id"], context.properties["server"]
        await stacks.post_server_metadata(db, context.service, project_id, server_id)

    async def _source_config(self, db: Connection, context: ResourceContext) -> ConfigRow:
        """Return the referenced software config, or an empty one if none is set."""
        name = context.properties["config"]
        if not name:
            return software_configs.new_row(context.service, context.stack["project_id"], "")
        config_row = await software_configs.find(db, context.stack["project_id"], name)
        if config_row is None:
            raise NotFound("NotFound", f"Software config with id {name[:80]} not found")
        return config_row

    def _builtin_inputs(self, context: ResourceContext, action: str) -> list[JsonObject]:
        """Return the `deploy_*` inputs for the agent's hooks, including the signal URL."""
        stack, properties = context.stack, context.properties
        values = {
            "deploy_server_id": properties["server"],
            "deploy_action": action,
            "deploy_stack_id": f"{stack['name']}/{stack['id']}",
            "deploy_resource_name": context.row["name"],
            "deploy_signal_transport": properties["signal_transport"],
        }
        if uses_zaqar(context):
            credentials = zaqar_transport.credentials(context)
            values |= {f"deploy_{name}": value for name, value in credentials.items()}
        elif properties["signal_transport"] != NO_SIGNAL:
            values |= {"deploy_signal_id": self.url(context), "deploy_signal_verb": "POST"}
        return [{"name": name, "type": "String", "value": value} for name, value in values.items()]

    def config_text(
        self, source: ConfigRow, inputs: list[JsonObject], values: Mapping[str, Any]
    ) -> str:
        """Return the config text to deploy."""
        del inputs, values
        return source["config"]

    async def _load_deployment(self, context: ResourceContext) -> DeploymentRow | None:
        async with context.service.database.read() as db:
            return await rows.by_id(db, software_deployments.TABLE, context.row["id"])

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True once the agent has reported success.

        Raises:
            Refused: The agent reported a failure, whose reason is in the message.
        """
        row = await self._load_deployment(context)
        if uses_zaqar(context) and row is not None and row["status"] == "IN_PROGRESS":
            await zaqar_transport.open_transport(context)
            await zaqar_transport.receive_signals(context, self)
            row = await self._load_deployment(context)
        if row is None or (
            row["action"] in stacks.STACK_ACTIONS and row["action"] != context.row["action"]
        ):
            # The result of an earlier action, such as a suspend, does not apply to this one.
            return True
        if row["status"] == "FAILED":
            raise Refused("Failed", f"Deployment to server failed: {row['status_reason']}")
        return bool(row["status"] == "COMPLETE")

    def handle_signal(self, data: JsonObject, payload: Mapping[str, Any]) -> tuple[JsonObject, str]:
        """Store the agent's result signal in the resource's data."""
        code = str(payload.get(software_deployments.STATUS_CODE) or 0)
        result_text = "succeeded" if code == "0" else f"failed ({code})"
        return {**data, "told": dict(payload)}, f"Signal: deployment {result_text}"

    async def apply_signal(self, db: Connection, context: ResourceContext) -> None:
        """Record the agent's result. A signal is ignored unless a deployment is pending."""
        signal = context.data.pop("told")
        await rows.update(db, stacks.RESOURCES, context.row["id"], {"data": context.data})
        row = await rows.by_id(db, software_deployments.TABLE, context.row["id"])
        if row is None or row["status"] != "IN_PROGRESS":
            return
        config = await rows.by_id(db, software_configs.TABLE, row["config_id"])
        columns = software_deployments.result_columns((config["outputs"] if config else ()), signal)
        columns["updated_us"] = context.service.now_us()
        await rows.update(db, software_deployments.TABLE, row["id"], columns)

    def preview_attributes(
        self, current_attributes: JsonObject, after: Mapping[str, Any], changed: Collection[str]
    ) -> JsonObject:
        """Mark all attributes as unknown if the update runs the deployment again."""
        del changed
        if after["actions"] is not UNKNOWN and stacks.UPDATE not in after["actions"]:
            return current_attributes
        return dict.fromkeys(current_attributes, UNKNOWN) | {MORE_ATTRIBUTES_LATER: True}

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the agent's output values by name, with None for omitted outputs."""
        async with context.service.database.read() as db:
            row = await rows.by_id(db, software_deployments.TABLE, context.row["id"])
            config = await rows.by_id(db, software_configs.TABLE, row["config_id"]) if row else None
        outputs = [str(output.get("name")) for output in (config["outputs"] if config else ())]
        return dict.fromkeys((*self.attributes, *outputs)) | (row["output_values"] if row else {})

    async def remove(self, context: ResourceContext) -> None:
        """Deploy the config for the DELETE action, if the deployment handles it."""
        # The source config is gone, so there is nothing to deploy.
        with contextlib.suppress(NotFound):
            await self._deploy(context, stacks.DELETE)

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Delete the deployment once the agent has finished or the server is gone."""
        row = await self._load_deployment(context)
        if row is None:
            return await super().is_deleted(context)
        awaits_agent = row["action"] == stacks.DELETE and await self._server_exists(context)
        if awaits_agent and not await self.check_create_complete(context):
            return False
        async with context.service.database.write() as db:
            await rows.delete(
                db, software_deployments.TABLE, software_deployments.TABLE.c.id == row["id"]
            )
            await rows.delete(
                db, software_configs.TABLE, software_configs.TABLE.c.id == row["config_id"]
            )
            await self._notify_server(db, context)
        return await super().is_deleted(context)

    async def _server_exists(self, context: ResourceContext) -> bool:
        try:
            await context.request("GET", f"{SERVERS}/{context.properties['server']}")
        except NotFound:
            return False
        return True


class StructuredDeployment(Deployment):
    """OS::Heat::StructuredDeployment: a deployment with inputs filled into the config."""

    properties: ClassVar = {
        **Deployment.properties,
        "input_key": Property(default="get_input", change=IN_PLACE),
        "input_values_validate": Property(
            default="LAX", allowed=("LAX", "STRICT"), change=IN_PLACE
        ),
    }

    def config_text(
        self, source: ConfigRow, inputs: list[JsonObject], properties: Mapping[str, Any]
    ) -> str:
        """Return the config with its input values filled in.

        Raises:
            Refused: An input has no value and validation is STRICT.
        """
        values = {str(config_input["name"]): config_input["value"] for config_input in inputs}
        missing = [name for name, value in values.items() if value is None]
        if missing and properties["input_values_validate"] == "STRICT":
            raise Refused("Refused", f"the input {missing[0]} has no value")
        config = software_configs.render_config(source)["config"] if source["structured"] else {}
        return software_deployments.serialize_config(
            software_deployments.substitute_inputs(config, properties["input_key"], values)
        )

    async def _source_config(self, db: Connection, context: ResourceContext) -> ConfigRow:
        """Return the referenced config, or an empty structured config if none is set."""
        config_row = await super()._source_config(db, context)
        return (
            config_row
            if context.properties["config"]
            else {**config_row, "structured": True, "config": "{}"}
        )


class DeploymentGroup(ResourceGroup):
    """OS::Heat::SoftwareDeploymentGroup: one config deployed to several named servers."""

    member_type: ClassVar[str] = "OS::Heat::SoftwareDeployment"
    properties: ClassVar = {
        **{name: schema for name, schema in Deployment.properties.items() if name != "server"},
        "servers": Property("map", required=True, change=IN_PLACE),
    }
    attributes: ClassVar = {
        "deploy_stdouts": "the value for each deployment, by server name",
        "deploy_stderrs": "the value for each deployment, by server name",
        "deploy_status_codes": "the value for each deployment, by server name",
    }

    def member_definitions(self, context: ResourceContext) -> dict[str, Any]:
        """Return one deployment definition per server."""
        values = {name: context.properties[name] for name in self.properties if name != "servers"}
        return {
            name: {"type": self.member_type, "properties": {**values, "server": server}}
            for name, server in context.properties["servers"].items()
        }

    def sample_members(self, context: ResourceContext) -> dict[str, Any]:
        """Return no members to validate, because members only repeat the group's properties."""
        del context
        return {}

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return each output as a map from member name to value."""
        members = await self.member_rows(context)
        names = {name for row in members for name in row["attributes"]}
        by_output = {
            name: {row["name"]: row["attributes"].get(name) for row in members} for name in names
        }
        return {**by_output, **{name: by_output.get(name[:-1], {}) for name in self.attributes}}


class StructuredDeploymentGroup(DeploymentGroup):
    """OS::Heat::StructuredDeploymentGroup: a structured config for several servers."""

    member_type = "OS::Heat::StructuredDeployment"
    properties: ClassVar = {
        **{
            name: schema
            for name, schema in StructuredDeployment.properties.items()
            if name != "server"
        },
        "servers": Property("map", required=True, change=IN_PLACE),
    }


RESOURCE_TYPES: dict[str, ResourceType] = {
    "OS::Heat::SoftwareDeployment": Deployment(),
    "OS::Heat::StructuredDeployment": StructuredDeployment(),
    "OS::Heat::SoftwareDeploymentGroup": DeploymentGroup(),
    "OS::Heat::SoftwareDeployments": DeploymentGroup(),  # Legacy type name.
    "OS::Heat::StructuredDeploymentGroup": StructuredDeploymentGroup(),
    "OS::Heat::StructuredDeployments": StructuredDeploymentGroup(),
}
