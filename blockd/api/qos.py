"""The `/qos-specs` API: named limits and their volume type associations."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypedDict

from blockd.api.handlers import Handlers
from blockd.api.listing import Listing, fetch_page, list_response, query_flag
from blockd.api.paths import links
from blockd.db import volume_types
from blockd.fault import resource_not_found
from blockd.schemas import RequiredText, Specs
from blockd.tables.volume_type import QosRow, VolumeTypeRow
from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import Name
from core.api.paging import by_name
from core.api.route import Route
from core.api.validation import length, validate, wrapped
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = volume_types.QOS
TYPES = volume_types.TABLE
RULE = "volume_extension:qos_specs_manage"
CONSUMERS = ("front-end", "back-end", "both")


class NewQosSpecs(TypedDict):
    """The name of new QoS specs. All other keys are the consumer and the specs."""

    name: Name


CREATE_BODY = wrapped("qos_specs", NewQosSpecs)
UPDATE_BODY = wrapped("qos_specs", JsonObject, length(1))
KEYS_BODY = wrapped("keys", list[RequiredText])
LISTING = Listing(
    TABLE,
    by_name(TABLE.c.name, TABLE.c.id, TABLE.c.consumer),
    by_name(TABLE.c.id, TABLE.c.name, created_at=TABLE.c.created_us),
)


def format_qos_specs(row: QosRow) -> JsonObject:
    """Format QoS specs for an API response."""
    return {name: row[name] for name in ("id", "name", "consumer", "specs")}


def split_consumer(body: Mapping[str, object]) -> tuple[str | None, Specs]:
    """Split a flat `qos_specs` body into its consumer and its specs.

    Raises:
        Fault: 400 if the consumer or a spec is invalid.
    """
    spec_values = {name: value for name, value in body.items() if name not in {"name", "consumer"}}
    specs = validate(spec_values, Specs, "qos_specs")
    consumer = body.get("consumer")
    if consumer is not None and consumer not in CONSUMERS:
        raise bad_request("Valid consumer of QoS specs are: front-end, back-end, both")
    return None if consumer is None else str(consumer), specs


class QosSpecs(Handlers):
    """Handlers for QoS specs."""

    def routes(self) -> list[Route]:
        collection_path, item_path = "/qos-specs", "/qos-specs/{qos_id}"
        update = f"{RULE}:update"
        return [
            Route("GET", collection_path, f"{RULE}:get_all", self.list),
            Route("POST", collection_path, f"{RULE}:create", self.create, 200, CREATE_BODY),
            Route("GET", item_path, f"{RULE}:get", self.show),
            Route("PUT", item_path, update, self.update, 200, UPDATE_BODY),
            Route("DELETE", item_path, f"{RULE}:delete", self.delete, 202),
            Route("PUT", f"{item_path}/delete_keys", update, self.unset, 202, KEYS_BODY),
            Route("GET", f"{item_path}/associations", f"{RULE}:get_all", self.associations),
            Route("GET", f"{item_path}/associate", update, self.associate, 202),
            Route("GET", f"{item_path}/disassociate", update, self.disassociate, 202),
            Route("GET", f"{item_path}/disassociate_all", update, self.disassociate_all, 202),
        ]

    async def _get(self, db: Connection, call: ApiRequest) -> QosRow:
        call.allow()
        name = call.variables["qos_id"]
        row = await rows.by_id(db, TABLE, name)
        if row is None:
            raise resource_not_found("QoS specs", name[:80])
        return row

    async def list(self, call: ApiRequest) -> JsonObject:
        """List all QoS specs."""
        call.allow()
        async with self._database.read() as db:
            page = await fetch_page(db, call, LISTING)
        return list_response(call, "qos_specs", page, map(format_qos_specs, page.rows))

    async def create(self, call: ApiRequest) -> JsonObject:
        """Create QoS specs."""
        call.allow()
        body = call.body_as(NewQosSpecs)
        consumer, spec_values = split_consumer(body)
        row: QosRow = {
            "id": self._service.new_id(),
            "name": body["name"].strip(),
            "consumer": consumer or "back-end",
            "specs": spec_values,
            "created_us": self._service.now_us(),
        }
        async with self._database.write() as db:
            if await rows.count(db, TABLE, TABLE.c.name == row["name"]):
                raise conflict(f"QoS Specs {row['name']} already exists.")
            await rows.insert(db, TABLE, row)
        return {"qos_specs": format_qos_specs(row), "links": links(call, "qos-specs", row["id"])}

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show QoS specs."""
        async with self._database.read() as db:
            row = await self._get(db, call)
        return {"qos_specs": format_qos_specs(row), "links": links(call, "qos-specs", row["id"])}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Add or update keys in QoS specs."""
        body = call.body_as(JsonObject)
        consumer, spec_values = split_consumer(body)
        async with self._database.write() as db:
            row = await self._get(db, call)
            changes: Partial[QosRow] = {
                "specs": {**row["specs"], **spec_values},
                "consumer": consumer or row["consumer"],
            }
            await rows.update(db, TABLE, row["id"], changes)
        return {"qos_specs": body}

    async def unset(self, call: ApiRequest) -> None:
        """Delete keys from QoS specs."""
        keys = call.body_as(list[RequiredText])
        async with self._database.write() as db:
            row = await self._get(db, call)
            for key in keys:
                if key not in row["specs"]:
                    raise bad_request(f"QoS spec {row['id']} has no spec with key {key[:80]}.")
            remaining = {key: value for key, value in row["specs"].items() if key not in keys}
            await rows.update(db, TABLE, row["id"], {"specs": remaining})

    async def delete(self, call: ApiRequest) -> None:
        """Delete QoS specs. With `force`, first disassociate them from all volume types."""
        force = query_flag(call, "force")
        async with self._database.write() as db:
            row = await self._get(db, call)
            if not force and await rows.filter_by(db, TYPES, qos_id=row["id"]):
                raise bad_request(f"QoS Specs {row['id']} is still associated with entities.")
            await self._disassociate_types(db, row["id"])
            await rows.delete(db, TABLE, TABLE.c.id == row["id"])

    async def _disassociate_types(self, db: Connection, qos_id: str) -> None:
        await rows.update_where(db, TYPES, {"qos_id": None}, TYPES.c.qos_id == qos_id)

    async def associations(self, call: ApiRequest) -> JsonObject:
        """List the volume types associated with the QoS specs."""
        async with self._database.read() as db:
            row = await self._get(db, call)
            type_rows = await rows.filter_by(db, TYPES, qos_id=row["id"])
        return {
            "qos_associations": [
                {"association_type": "volume_type", "id": type_row["id"], "name": type_row["name"]}
                for type_row in type_rows
            ]
        }

    async def _type(self, db: Connection, call: ApiRequest) -> VolumeTypeRow:
        name = call.query.get("vol_type_id")
        if name is None:
            raise bad_request("Volume Type id must not be None.")
        row = await rows.by_id(db, TYPES, name)
        if row is None:
            raise resource_not_found("Volume type", name[:80])
        return row

    async def associate(self, call: ApiRequest) -> None:
        """Associate the QoS specs with a volume type."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            type_row = await self._type(db, call)
            if type_row["qos_id"] not in {None, row["id"]}:
                raise bad_request(
                    f"Type {type_row['id']} is already associated with other QoS specs."
                )
            await rows.update(db, TYPES, type_row["id"], {"qos_id": row["id"]})

    async def disassociate(self, call: ApiRequest) -> None:
        """Disassociate the QoS specs from a volume type."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            type_row = await self._type(db, call)
            if type_row["qos_id"] != row["id"]:
                raise Fault(
                    400, f"Type {type_row['id']} is not associated with QoS specs {row['id']}."
                )
            await rows.update(db, TYPES, type_row["id"], {"qos_id": None})

    async def disassociate_all(self, call: ApiRequest) -> None:
        """Disassociate the QoS specs from all volume types."""
        async with self._database.write() as db:
            row = await self._get(db, call)
            await self._disassociate_types(db, row["id"])
