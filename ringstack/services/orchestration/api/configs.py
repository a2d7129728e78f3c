"""Software configs for guests (`/v1/{project_id}/software_configs`)."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from core.api.call import ApiRequest
from core.api.route import Route
from core.api.validation import length
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration.api import hidden_parameters
from ringstack.services.orchestration.api.lookup import require_own_project
from ringstack.services.orchestration.db import software_configs
from ringstack.services.orchestration.service import Handlers
from ringstack.services.orchestration.tables.config import ConfigListing, ConfigRow

TABLE = software_configs.TABLE
CONFIGS_PATH = "/v1/{project_id}/software_configs"


class ConfigBody(TypedDict, total=False):
    """A request to create a software config."""

    name: Annotated[str, length(1, 255)]
    group: Annotated[str, length(0, 255)]
    config: str
    inputs: list[JsonObject]
    outputs: list[JsonObject]
    options: JsonObject


class Configs(Handlers):
    """Operations on software configurations."""

    def routes(self) -> list[Route]:
        """Return the software config routes."""
        item_path = CONFIGS_PATH + "/{config_id}"
        return [
            Route("GET", CONFIGS_PATH, "software_configs:index", self.index),
            Route(
                "POST",
                CONFIGS_PATH,
                "software_configs:create",
                self.create,
                200,
                ConfigBody,
                body_bytes_max=software_configs.CONFIG_BYTES_MAX,
            ),
            Route("GET", item_path, "software_configs:show", self.show),
            Route("DELETE", item_path, "software_configs:delete", self.delete, 204),
        ]

    async def _load_from_path(self, db: Connection, call: ApiRequest) -> ConfigRow:
        require_own_project(call)
        return await software_configs.get(db, call.identity.project_id, call.variables["config_id"])

    async def index(self, call: ApiRequest) -> dict[str, Any]:
        """List the project's software configs."""
        require_own_project(call)
        statement = rows.select_as(TABLE, ConfigListing).order_by(TABLE.c.created_us, TABLE.c.id)
        in_project = TABLE.c.project_id == call.identity.project_id
        async with self._database.read() as db:
            config_rows = await rows.fetch_all(db, statement.where(in_project))
        return {"software_configs": [software_configs.render_summary(row) for row in config_rows]}

    async def create(self, call: ApiRequest) -> dict[str, Any]:
        """Create a software config."""
        require_own_project(call)
        body = call.body_as(ConfigBody)
        row = software_configs.new_row(
            self._service, call.identity.project_id, body.get("name", "")
        )
        row |= {"group": body.get("group", row["group"]), "config": body.get("config", "")}
        row |= {"inputs": body.get("inputs", []), "outputs": body.get("outputs", [])}
        row["options"] = body.get("options", {})
        async with self._database.write() as db:
            await software_configs.insert(db, row)
        return {"software_config": software_configs.render_config(row)}

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return a software config, including its content."""
        async with self._database.read() as db:
            row = await self._load_from_path(db, call)
        document = software_configs.render_config(row)
        return {"software_config": hidden_parameters.masked_config(call, document)}

    async def delete(self, call: ApiRequest) -> None:
        """Delete a software config."""
        async with self._database.write() as db:
            row = await self._load_from_path(db, call)
            await rows.delete(db, TABLE, TABLE.c.id == row["id"])
