"""Software deployments (`/v1/{project_id}/software_deployments`).

A deployment assigns a software config to a server. An agent in the guest reads its deployments and
reports their results.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, TypedDict

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.route import Route
from core.api.validation import length
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.orchestration.api import hidden_parameters
from ringstack.services.orchestration.api.lookup import require_own_project
from ringstack.services.orchestration.db import software_configs, software_deployments, stacks
from ringstack.services.orchestration.db.software_configs import time_text
from ringstack.services.orchestration.fault import StackFault
from ringstack.services.orchestration.service import Handlers
from ringstack.services.orchestration.tables.deployment import DeploymentRow

TABLE = software_deployments.TABLE
DEPLOYMENTS_PATH = "/v1/{project_id}/software_deployments"
DEPLOYMENTS_MAX = 1000  # Per project.
PER_SERVER_MAX = 100  # Per server, because its agent reads them all in one request.
STATUSES = frozenset({"IN_PROGRESS", "COMPLETE", "FAILED"})


class DeploymentBody(TypedDict, total=False):
    """A request to create or update a deployment. A null value leaves its field unchanged."""

    config_id: Annotated[str, length(1, 64)]
    server_id: Annotated[str, length(1, 255)]
    action: Annotated[str, length(0, 64)] | None
    status: Annotated[str, length(0, 64)] | None
    status_reason: Annotated[str, length(0, 65_536)] | None
    input_values: JsonObject | None
    output_values: JsonObject | None


class Deployments(Handlers):
    """Operations on software deployments."""

    def routes(self) -> list[Route]:
        """Return the software deployment routes."""
        item_path = DEPLOYMENTS_PATH + "/{deployment_id}"
        metadata_path, rule = DEPLOYMENTS_PATH + "/metadata/{server_id}", "software_deployments"
        return [
            Route("GET", DEPLOYMENTS_PATH, f"{rule}:index", self.index),
            Route("POST", DEPLOYMENTS_PATH, f"{rule}:create", self.create, 200, DeploymentBody),
            Route("GET", metadata_path, f"{rule}:metadata", self.metadata),
            Route("GET", item_path, f"{rule}:show", self.show),
            Route("PUT", item_path, f"{rule}:update", self.update, 200, DeploymentBody),
            Route("DELETE", item_path, f"{rule}:delete", self.delete, 204),
        ]

    async def _load_from_path(self, db: Connection, call: ApiRequest) -> DeploymentRow:
        require_own_project(call)
        name = call.variables["deployment_id"]
        row = await rows.by_id(db, TABLE, name)
        if row is None or row["project_id"] != call.identity.project_id:
            raise StackFault(404, "NotFound", f"Deployment with id {name[:80]} not found")
        return row

    async def _validated_fields(self, db: Connection, call: ApiRequest) -> Partial[DeploymentRow]:
        """Return the validated fields of the request body.

        Raises:
            StackFault: 400 for an invalid status, or 404 if the software config does not exist.
        """
        body = call.body_as(DeploymentBody)
        fields: Partial[DeploymentRow] = {}
        for text_field in ("config_id", "action", "status", "status_reason"):
            if text_field in body and (text := body[text_field]) is not None:
                fields[text_field] = text
        for object_field in ("input_values", "output_values"):
            if object_field in body and (values := body[object_field]) is not None:
                fields[object_field] = values
        if fields.get("status") and fields["status"] not in STATUSES:
            raise StackFault(400, "ValueError", f"Invalid status {fields['status'][:40]}")
        if "config_id" in fields:
            await software_configs.get(db, call.identity.project_id, fields["config_id"])
        return fields

    async def _server_deployments(
        self, db: Connection, call: ApiRequest, server_id: str | None
    ) -> list[DeploymentRow]:
        conditions = [TABLE.c.project_id == call.identity.project_id]
        if server_id is not None:
            conditions.append(TABLE.c.server_id == server_id)
        statement = sa.select(TABLE).where(*conditions)
        return await rows.fetch_all(db, statement.order_by(TABLE.c.created_us, TABLE.c.id))

    async def index(self, call: ApiRequest) -> dict[str, Any]:
        """List the deployments of the project or of one server."""
        require_own_project(call)
        async with self._database.read() as db:
            deployment_rows = await self._server_deployments(db, call, call.query.get("server_id"))
        return {
            "software_deployments": [
                hidden_parameters.masked_deployment(call, _render(row)) for row in deployment_rows
            ]
        }

    async def metadata(self, call: ApiRequest) -> dict[str, Any]:
        """Return a server's software configs with their input values, for its agent."""
        require_own_project(call)
        async with self._database.read() as db:
            deployment_rows = await self._server_deployments(db, call, call.variables["server_id"])
            configs = await software_deployments.agent_configs(db, deployment_rows)
        return {"metadata": [hidden_parameters.masked_config(call, config) for config in configs]}

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create a deployment of a software config on a server."""
        require_own_project(call)
        body, project_id = call.body_as(DeploymentBody), call.identity.project_id
        for name in ("config_id", "server_id"):
            if name not in body:
                raise StackFault(400, "ValueError", f"{name} is missing")
        async with self._database.write() as db:
            fields = await self._validated_fields(db, call)
            fields |= {"project_id": project_id, "server_id": body["server_id"]}
            row = software_deployments.new_row(self._service, **fields)
            in_project = TABLE.c.project_id == project_id
            on_server = in_project & (TABLE.c.server_id == row["server_id"])
            await software_configs.check_row_limit(db, TABLE, DEPLOYMENTS_MAX, in_project)
            await software_configs.check_row_limit(db, TABLE, PER_SERVER_MAX, on_server)
            await rows.insert(db, TABLE, row)
            await self._notify_server(db, row)
        return {"software_deployment": _render(row)}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return one deployment."""
        async with self._database.read() as db:
            row = await self._load_from_path(db, call)
        return {"software_deployment": hidden_parameters.masked_deployment(call, _render(row))}

    async def update(self, call: ApiRequest) -> dict[str, Any]:
        """Change a deployment's config or record its result."""
        async with self._database.write() as db:
            row = await self._load_from_path(db, call)
            changes = await self._validated_fields(db, call)
            changes["updated_us"] = self._service.now_us()
            await rows.update(db, TABLE, row["id"], changes)
            await self._notify_server(db, row)
        return {"software_deployment": _render({**row, **changes})}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a deployment."""
        async with self._database.write() as db:
            row = await self._load_from_path(db, call)
            await rows.delete(db, TABLE, TABLE.c.id == row["id"])
            await self._notify_server(db, row)

    async def _notify_server(self, db: Connection, row: DeploymentRow) -> None:
        await stacks.post_server_metadata(db, self._service, row["project_id"], row["server_id"])


def _render(row: DeploymentRow) -> JsonObject:
    names: Final = ("id", "config_id", "server_id", "action", "status", "status_reason")
    return {
        **{name: row[name] for name in names},
        "input_values": row["input_values"],
        "output_values": row["output_values"],
        "creation_time": time_text(row["created_us"]),
        "updated_time": time_text(row["updated_us"]),
    }
