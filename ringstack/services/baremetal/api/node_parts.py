"""The resources that belong to one node: ports, volume connectors and volume targets."""

# ruff: noqa: ARG002 - Hooks and handlers share their signatures.
from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, Literal, cast

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request, conflict
from core.api.fields import Flag, Integer, Name, ShortName, Uuid
from core.api.route import Route
from core.api.validation import between, coerce, matches, validate
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Condition
from ringstack.services.baremetal import diskless, states, tables
from ringstack.services.baremetal.api import resource
from ringstack.services.baremetal.api.protocol import links
from ringstack.services.baremetal.api.resource import REQUIRED, Field, Object, Resource, Row
from ringstack.services.baremetal.conductor import operations
from ringstack.services.baremetal.tables import NodeRow, VolumeTargetRow

PER_NODE_MAX = 256
MacAddress: Any = Annotated[
    str,
    coerce(lambda value: value.lower() if isinstance(value, str) else value),
    matches(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}"),
]
PART_FIELDS = {**resource.COMMON_FIELDS, "node_uuid": Field(Uuid, default=REQUIRED)}


class NodePart(Resource):
    """The handlers for a resource whose node decides its visibility and its policy."""

    filters: ClassVar[Mapping[str, int]] = {"node": 1}

    def routes(self) -> list[Route]:
        return super().routes() + self.list_routes(f"/v1/nodes/{{node}}/{self.path}")

    async def facts(self, db: Connection, row: Row) -> JsonObject:
        return resource.node_facts(await rows.by_id(db, tables.node, row["node_id"]))

    async def conditions(self, db: Connection, call: ApiRequest) -> list[Condition]:
        node_id = self.table.c.node_id
        if (
            ident := call.variables.get("node")
            or call.query.get("node")
            or call.query.get("node_uuid")
        ):
            return [node_id == (await resource.visible_node(db, call, ident))["id"]]
        if call.is_allowed(f"baremetal:{self.kind}:list_all"):
            return []
        return [node_id.in_(sa.select(tables.node.c.id).where(resource.project_nodes(call)))]

    def check_change(self, node: NodeRow, row: Row, document: JsonObject | None) -> None:
        """Raise an error if the node's state forbids an update, or a deletion (no `document`)."""
        if node["power_state"] == states.POWER_ON or node["provision_state"] in states.TRANSIENT:
            action = f"{self.noun.lower()} {'update' if document else 'deletion'}"
            raise bad_request(
                f'The requested action "{action}" can not be performed on node "{node["id"]}" '
                f'while it is in state "{node["power_state"]}".'
            )

    async def _check_node(self, db: Connection, row: Row, document: JsonObject | None) -> None:
        node = await rows.by_id(db, tables.node, row["node_id"])
        assert node is not None
        operations.check_unlocked(node)
        self.check_change(node, row, document)

    async def prepare(
        self, db: Connection, call: ApiRequest, row: Row | None, document: JsonObject
    ) -> JsonObject:
        # Without `list_all`, a missing node and a hidden node get the same status.
        status = 400 if call.is_allowed("baremetal:node:list_all") else 403
        node = await resource.visible_node(db, call, document["node_uuid"], status)
        call.allow(of=resource.node_facts(node))
        if row is not None:
            await self._check_node(db, row, document)
        is_added = row is None or row["node_id"] != node["id"]
        if is_added and self.table is tables.volume_target:
            operations.check_unlocked(node)  # A job may have chosen between disk and volume.
        others = self.table.c.node_id == node["id"], self.table.c.id != document["uuid"]
        if await rows.count(db, self.table, *others) >= PER_NODE_MAX:
            raise bad_request(f"A node can have at most {PER_NODE_MAX} {self.noun.lower()}s.")
        return {}

    async def remove(self, db: Connection, row: Row) -> None:
        await self._check_node(db, row, None)
        await super().remove(db, row)


class Ports(NodePart):
    """The handlers for ports."""

    noun, path, kind, table = "Port", "ports", "port", tables.port
    fields: ClassVar[Mapping[str, Field]] = {
        **PART_FIELDS,
        "address": Field(MacAddress, default=REQUIRED),
        "internal_info": Field(since=18),
        "pxe_enabled": Field(Flag, 19, default=True),
        "local_link_connection": Field(Object, 19, {}),
        "portgroup_uuid": Field(Uuid, 24, is_supported=False),
        "physical_network": Field(ShortName, 34),
        "is_smartnic": Field(Flag, 53, default=False, is_supported=False),
        "name": Field(resource.LogicalName, 88),
    }
    summary = ("uuid", "address")
    filters: ClassVar[Mapping[str, int]] = {"node": 1, "node_uuid": 1, "address": 1}
    unique: ClassVar[Mapping[tuple[str, ...], str]] = {
        ("address",): "A port with MAC address {address} already exists.",
        ("name",): "A port with name {name} already exists.",
    }

    def document(self, row: Row) -> JsonObject:
        vifs = {"tenant_vif_port_id": row["vif_id"], "provisioning_vif_port_id": row["boot_vif_id"]}
        internal_info = {key: vif_id for key, vif_id in vifs.items() if vif_id}
        return super().document(row) | {"internal_info": internal_info}

    async def conditions(self, db: Connection, call: ApiRequest) -> list[Condition]:
        selected = await super().conditions(db, call)
        if (address := call.query.get("address")) is not None:
            selected.append(tables.port.c.address == validate(address, MacAddress, "address"))
        return selected

    def check_change(self, node: NodeRow, row: Row, document: JsonObject | None) -> None:
        wiring = ("node_uuid", "address", "pxe_enabled", "physical_network")
        previous = self.document(row)
        if document and all(document[name] == previous[name] for name in wiring):
            return
        if previous["internal_info"]:
            raise Fault(
                409 if document else 400,
                f"Cannot change or delete port {row['id']} while it is attached to a network. "
                "Detach its VIF or undeploy the node first.",
            )
        if node["provision_state"] in states.TRANSIENT:
            raise conflict(f"Node {node['id']} has a state transition in progress.")


class VolumeConnectors(NodePart):
    """The handlers for volume connectors."""

    noun, path, kind, since = "Volume connector", "volume/connectors", "volume", 32
    table = tables.volume_connector
    fields: ClassVar[Mapping[str, Field]] = {
        **PART_FIELDS,
        "type": Field(
            Literal["iqn", "ip", "mac", "wwnn", "wwpn", "port", "portgroup"], default=REQUIRED
        ),
        "connector_id": Field(Name, default=REQUIRED),
    }
    summary = ("uuid", "node_uuid", "type", "connector_id")
    unique: ClassVar[Mapping[tuple[str, ...], str]] = {
        ("type", "connector_id"): "A volume connector with type {type} and connector ID "
        "{connector_id} already exists."
    }

    def routes(self) -> list[Route]:
        return super().routes() + [
            Route("GET", path, "baremetal:volume:list", self._links, since=(1, self.since))
            for path in ("/v1/volume", "/v1/nodes/{node}/volume")
        ]

    async def _links(self, call: ApiRequest) -> JsonObject:
        call.allow()
        path = call.route.path.format_map(call.variables).removeprefix("/v1/")
        children = {name: links(call, path, name) for name in ("connectors", "targets")}
        return {"links": links(call, path, ""), **children}


class VolumeTargets(NodePart):
    """The handlers for volume targets."""

    noun, path, kind, since = "Volume target", "volume/targets", "volume", 32
    table = tables.volume_target
    fields: ClassVar[Mapping[str, Field]] = {
        **PART_FIELDS,
        "volume_type": Field(ShortName, default=REQUIRED),
        "volume_id": Field(ShortName, default=REQUIRED),
        "boot_index": Field(Annotated[Integer, between(0, 2**31 - 1)], default=REQUIRED),
        "properties": Field(Object, default={}),
    }
    summary = ("uuid", "node_uuid", "volume_type", "volume_id", "boot_index")
    unique: ClassVar[Mapping[tuple[str, ...], str]] = {
        ("node_uuid", "boot_index"): "A volume target with boot index '{boot_index}' for the "
        "same node already exists."
    }

    async def present(self, db: Connection, call: ApiRequest, page: list[JsonObject]) -> None:
        if not call.is_allowed(rule := "baremetal:volume:view_target_properties"):
            for target in page:
                target["properties"] = {"redacted_contents": f"Value redacted: requires {rule}."}

    async def prepare(
        self, db: Connection, call: ApiRequest, row: Row | None, document: JsonObject
    ) -> JsonObject:
        await super().prepare(db, call, row, document)
        volume = {name: document[name] for name in ("volume_type", "volume_id")}
        target = cast("VolumeTargetRow", {"attachment_id": None, **(row or {}), **volume})
        return {"volume_project_id": await diskless.authorize(db, self._service, call, target)}

    async def remove(self, db: Connection, row: Row) -> None:
        await diskless.check_detached(db, self._service, cast("VolumeTargetRow", row))
        await super().remove(db, row)
