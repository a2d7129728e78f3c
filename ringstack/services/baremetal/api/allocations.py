"""Allocations, which reserve an available node by resource class and traits."""

# ruff: noqa: ARG002 - Hooks and handlers share their signatures.
from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, cast

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import ShortText
from core.api.route import Route
from core.api.validation import length
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Condition
from ringstack.services.baremetal import states, tables
from ringstack.services.baremetal.api import resource
from ringstack.services.baremetal.api.node_actions import Traits
from ringstack.services.baremetal.api.nodes import ResourceClass, traits_of
from ringstack.services.baremetal.api.resource import Field, Resource, Row
from ringstack.services.baremetal.conductor import operations
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import NodeRow

PER_OWNER_MAX = 1000
STATES = ("allocating", "active", "error")


class Allocations(Resource):
    """The handlers for allocations. The create request itself selects and reserves the node."""

    noun, path, kind, since = "Allocation", "allocations", "allocation", 52
    table = tables.allocation
    fields: ClassVar[Mapping[str, Field]] = {
        **resource.COMMON_FIELDS,
        "name": Field(resource.LogicalName),
        "resource_class": Field(ResourceClass, only="create"),
        "traits": Field(Traits, default=[], only="create"),
        "candidate_nodes": Field(Annotated[list[ShortText], length(0, 1000)], 1, [], "create"),
        "node": Field(ShortText, 58, only="create"),
        "owner": Field(ShortText, 60, only="create"),
        **dict.fromkeys(("node_uuid", "state", "last_error"), Field()),
    }
    summary = tuple(fields)
    filters: ClassVar[Mapping[str, int]] = {"node": 1, "resource_class": 1, "state": 1, "owner": 60}
    unique: ClassVar[Mapping[tuple[str, ...], str]] = {
        ("name",): "An allocation with name {name} already exists."
    }

    def routes(self) -> list[Route]:
        path, rule = "/v1/nodes/{node}/allocation", "baremetal:allocation"
        return [
            *super().routes(),
            Route("GET", path, f"{rule}:get", self.show, since=(1, self.since)),
            Route("DELETE", path, f"{rule}:delete", self.delete, 204, since=(1, self.since)),
        ]

    async def facts(self, db: Connection, row: Row) -> JsonObject:
        return {"allocation": {"owner": row["owner"]}}

    async def find(self, db: Connection, call: ApiRequest) -> tuple[Row, JsonObject]:
        if "node" in call.variables:
            node = await resource.visible_node(db, call, call.variables["node"])
            if node["allocation_id"] is None:
                raise Fault(404, f"Allocation for node {node['id']} was not found")
            call.variables["ident"] = node["allocation_id"]
        return await super().find(db, call)

    async def views(self, *arguments: Any, **options: Any) -> list[JsonObject]:
        views = await super().views(*arguments, **options)
        return [{name: view[name] for name in view if name != "node"} for view in views]

    async def patch(self, call: ApiRequest) -> JsonObject:
        if call.microversion < (1, 57):
            raise Fault(405, "The API version does not allow updating allocations")
        return await super().patch(call)

    async def conditions(self, db: Connection, call: ApiRequest) -> list[Condition]:
        values = call.query.exact("resource_class", "state", "owner")
        if values.get("state", "active") not in STATES:
            raise bad_request(f"Invalid state: it must be one of {', '.join(STATES)}.")
        if ident := call.query.get("node"):
            values["node_uuid"] = (await resource.visible_node(db, call, ident, 400))["id"]
        selected = [self.columns[name] == value for name, value in values.items()]
        if not call.is_allowed("baremetal:allocation:list_all"):
            project_id = call.identity.project_id
            selected.append(self.columns["owner"] == project_id if project_id else sa.false())
        return selected

    async def prepare(
        self, db: Connection, call: ApiRequest, row: Row | None, document: JsonObject
    ) -> JsonObject:
        if row is not None:
            return {}
        call.allow()
        if not call.is_allowed(rule := "baremetal:allocation:create_restricted"):
            if not call.identity.project_id or document["owner"] not in {
                None,
                call.identity.project_id,
            }:
                call.allow(rule)
            document["owner"] = call.identity.project_id
        same_owner = self.columns["owner"] == document["owner"]
        if document["owner"] and await rows.count(db, self.table, same_owner) >= PER_OWNER_MAX:
            raise Fault(403, f"A project can have at most {PER_OWNER_MAX} allocations.")
        document["candidate_nodes"] = [
            (await resource.visible_node(db, call, ident, 400))["id"]
            for ident in document["candidate_nodes"]
        ]
        node_id = None
        if document["node"]:
            node = await resource.visible_node(db, call, document["node"], 400)
            await _check_backfill(db, call, node, document)
            node_id = node["id"]
        elif not document["resource_class"]:
            raise bad_request("The resource_class field is mandatory when not backfilling")
        holder = await rows.first_by(db, tables.node, instance_id=document["uuid"])
        if holder and holder["id"] != node_id:
            raise conflict(f"Instance {document['uuid']} is already associated with a node.")
        return {"node_id": node_id, "state": "active" if node_id else "allocating"}

    async def store(self, db: Connection, row: Row | None, values: JsonObject) -> Row:
        allocation = await super().store(db, row, values)
        if row is not None:
            return allocation
        node = await _select_node(db, allocation)
        outcome: JsonObject
        if node is None:
            reason = (
                f"Failed to process allocation {allocation['id']}: no available nodes match the "
                f"resource class {allocation['resource_class']}, the traits and the candidates."
            )
            outcome = {"state": "error", "last_error": reason}
        else:
            outcome = {"state": "active", "node_id": node["id"]}
            info = dict(node["instance_info"])
            if allocation["traits"]:
                info["traits"] = sorted({*allocation["traits"]})
            changes: Any = dict.fromkeys(("instance_id", "allocation_id"), allocation["id"])
            await operations.update_node(self._service, db, node, changes | {"instance_info": info})
        await super().store(db, allocation, outcome)
        return allocation  # As in Ironic, the response precedes the outcome.

    async def remove(self, db: Connection, row: Row) -> None:
        node = await rows.first_by(db, tables.node, allocation_id=row["id"])
        is_in_use = node and node["provision_state"] in {states.ACTIVE, *states.TRANSIENT}
        if node and is_in_use and not node["maintenance"]:
            raise conflict(
                f"Cannot remove allocation {row['id']} for node {node['id']}, because the node "
                f"is in state {node['provision_state']}."
            )
        await delete_allocation(self._service, db, row["id"])


async def delete_allocation(service: Service, db: Connection, allocation_id: str) -> None:
    """Delete an allocation and release its node."""
    if node := await rows.first_by(db, tables.node, allocation_id=allocation_id):
        changes: Any = {"allocation_id": None, "instance_id": None, "instance_info": {}}
        await operations.update_node(service, db, node, changes)
    await rows.delete(db, tables.allocation, tables.allocation.c.id == allocation_id)


async def _check_backfill(
    db: Connection, call: ApiRequest, node: NodeRow, document: JsonObject
) -> None:
    """Check that a deployed node matches a new allocation, and complete the allocation from it."""
    call.allow("baremetal:node:update:instance_uuid", resource.node_facts(node))
    document["resource_class"] = document["resource_class"] or node["resource_class"]
    if node["instance_id"] and not call.body.get("uuid"):
        document["uuid"] = node["instance_id"]
    if node["provision_state"] != states.ACTIVE:
        raise conflict(f'Node {node["id"]} must be in the "active" state for backfilling.')
    if node["allocation_id"] or node["instance_id"] not in {None, document["uuid"]}:
        raise conflict(f"Node {node['id']} is associated with instance {node['instance_id']}.")
    matches = {
        "resource class": document["resource_class"] == node["resource_class"],
        "traits": set(document["traits"]) <= set(await traits_of(db, node["id"])),
        "candidate nodes": node["id"] in (document["candidate_nodes"] or [node["id"]]),
        "owner": document["owner"] in {None, node["owner"], node["lessee"]},
    }
    for name, is_match in matches.items():
        if not is_match:
            raise bad_request(f"Node {node['id']} does not match the allocation's {name}.")


async def _select_node(db: Connection, allocation: Row) -> NodeRow | None:
    """Return the node of a backfill, or the oldest free node that matches the allocation."""
    if allocation["node_id"]:
        return await rows.by_id(db, tables.node, cast("str", allocation["node_id"]))
    node, trait = tables.node.c, tables.trait.c
    statement = sa.select(tables.node).where(
        node.provision_state == states.AVAILABLE,
        node.resource_class == allocation["resource_class"],
        node.instance_id.is_(None) & node.power_state.is_not(None),
        node.maintenance.is_(False) & node.retired.is_(False),
        *(
            node.id.in_(sa.select(trait.node_id).where(trait.trait == name))
            for name in allocation["traits"]
        ),
    )
    if allocation["candidate_nodes"]:
        statement = statement.where(node.id.in_(allocation["candidate_nodes"]))
    if owner := allocation["owner"]:
        statement = statement.where((node.owner == owner) | (node.lessee == owner))
    return await rows.fetch_one(db, statement.order_by(node.created_us, node.id).limit(1))
