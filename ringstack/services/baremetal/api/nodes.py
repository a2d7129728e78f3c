"""Nodes and chassis."""

# ruff: noqa: ARG002 - Hooks and handlers share their signatures.
from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, cast

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.fault import bad_request, conflict
from core.api.fields import Flag, ShortText, Uuid
from core.api.route import Route
from core.api.validation import length
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Condition
from ringstack.services.baremetal import states, tables
from ringstack.services.baremetal.api import resource
from ringstack.services.baremetal.api.protocol import links, minor, require_version
from ringstack.services.baremetal.api.resource import (
    REQUIRED,
    Field,
    Object,
    Reason,
    Resource,
    Row,
    query_flag,
)
from ringstack.services.baremetal.conductor import operations
from ringstack.services.baremetal.drivers.catalog import DRIVERS
from ringstack.services.baremetal.tables import NodeRow

MASK = "******"
SECRET_KEY = re.compile(r"password|secret|token|configdrive|image_url", re.IGNORECASE)
ResourceClass = Annotated[str, length(0, 80)]
# The hardware interfaces, with the minor version that introduced each.
INTERFACES = {
    **dict.fromkeys(("boot", "console", "deploy", "inspect", "management", "power"), 31),
    "raid": 31,
    "vendor": 31,
    "network": 20,
    "storage": 33,
    "rescue": 38,
    "bios": 40,
    "firmware": 86,
}
DRIVER_FIELDS = ("driver", *(f"{name}_interface" for name in INTERFACES))
# The states in which the driver and the resource class may change.
UNDEPLOYED = (
    *(states.ENROLL, states.INSPECTING, states.INSPECT_WAIT),
    *(states.MANAGEABLE, states.AVAILABLE),
)
UPDATE_RULES = {
    **dict.fromkeys(DRIVER_FIELDS, "update:driver_interfaces"),
    **{name: f"update:{name}" for name in ("driver_info", "properties", "chassis_uuid", "name")},
    **{name: f"update:{name}" for name in ("instance_uuid", "lessee", "owner", "network_data")},
    "retired": "update:retired",
    "retired_reason": "update:retired",
    "shard": "set_node_shard",
    "extra": "update_extra",
    "instance_info": "update_instance_info",
    "conductor_group": "update:conductor_group",
    "automated_clean": "disable_cleaning",
    "maintenance": "set_maintenance",
    "resource_class": "update:properties",
}
RESTRICTED_FIELDS = ("last_error", "reservation", "driver_internal_info", "driver_info")
EQUALITY_FILTERS = {
    "chassis_uuid": 1,
    "instance_uuid": 1,
    "provision_state": 9,
    "driver": 16,
    "fault": 42,
    "resource_class": 21,
    "conductor_group": 46,
    "owner": 50,
    "lessee": 65,
}
FILTER_CHOICES = {
    "provision_state": {source for _, source in states.TRANSITIONS} | states.TRANSIENT,
    "fault": {states.POWER_FAILURE, states.CLEAN_FAILURE, "rescue abort failure"},
}


async def traits_of(db: Connection, node_id: str) -> list[str]:
    """Return the sorted traits of a node."""
    return [row["trait"] for row in await rows.filter_by(db, tables.trait, node_id=node_id)]


class Nodes(Resource):
    """The handlers for nodes."""

    noun, path, kind, table = "Node", "nodes", "node", tables.node
    fields: ClassVar[Mapping[str, Field]] = {
        **resource.COMMON_FIELDS,
        "name": Field(resource.LogicalName, 5),
        "description": Field(Reason, 51),
        "driver": Field(ShortText, default=REQUIRED),
        **dict.fromkeys(("driver_info", "properties", "instance_info"), Field(Object, default={})),
        **dict.fromkeys(("chassis_uuid", "instance_uuid"), Field(Uuid)),
        **{f"{name}_interface": Field(ShortText, first) for name, first in INTERFACES.items()},
        "resource_class": Field(ResourceClass, 21),
        "conductor_group": Field(ShortText, 46, ""),
        "automated_clean": Field(Flag, 47),
        "owner": Field(ShortText, 50),
        "lessee": Field(ShortText, 65),
        "maintenance": Field(Flag, default=False),
        "maintenance_reason": Field(Reason),
        "protected": Field(Flag, 48, default=False, only="patch"),
        "protected_reason": Field(Reason, 48, only="patch"),
        "retired": Field(Flag, 61, default=False),
        "retired_reason": Field(Reason, 61),
        "network_data": Field(Object, 66, {}, is_supported=False),
        "shard": Field(ShortText, 82, is_supported=False),
        "parent_node": Field(ShortText, 83, is_supported=False),
        **dict.fromkeys(("power_state", "target_power_state", "last_error", "ports"), Field()),
        **dict.fromkeys(("provision_state", "target_provision_state", "reservation"), Field()),
        **dict.fromkeys(("inspection_started_at", "inspection_finished_at"), Field(since=6)),
        **dict.fromkeys(("raid_config", "target_raid_config"), Field(since=12, default={})),
        **dict.fromkeys(("boot_mode", "secure_boot"), Field(since=75)),
        "provision_updated_at": Field(),
        "console_enabled": Field(default=False),
        "driver_internal_info": Field(since=3),
        "clean_step": Field(since=7),
        "states": Field(since=14),
        "portgroups": Field(since=24),
        "volume": Field(since=32),
        "traits": Field(since=37),
        "fault": Field(since=42),
        "deploy_step": Field(since=44),
        "conductor": Field(since=49),
        "allocation_uuid": Field(since=52),
        "service_step": Field(since=87, default={}),
    }
    summary = ("uuid", "name", "instance_uuid", "maintenance", "power_state", "provision_state")
    filters: ClassVar[Mapping[str, int]] = {
        **EQUALITY_FILTERS,
        "associated": 1,
        "maintenance": 1,
        "conductor": 49,
        "description_contains": 51,
        "retired": 61,
        "project": 65,
        "shard": 82,
        "sharded": 82,
        "include_children": 83,
        "parent_node": 83,
    }
    unique: ClassVar[Mapping[tuple[str, ...], str]] = {
        ("name",): "A node with name {name} already exists.",
        ("instance_uuid",): "Instance {instance_uuid} is already associated with a node, it "
        "cannot be associated with this other node {uuid}",
    }

    def routes(self) -> list[Route]:
        return super().routes() + self.list_routes("/v1/chassis/{chassis}/nodes")

    async def facts(self, db: Connection, row: Row) -> JsonObject:
        return resource.node_facts(row)

    def document(self, row: Row) -> JsonObject:
        interfaces = {f"{name}_interface": value for name, value in row["interfaces"].items()}
        return super().document(row) | interfaces

    async def conditions(self, db: Connection, call: ApiRequest) -> list[Condition]:
        query, node = call.query, tables.node.c
        selected: list[Condition] = []
        if not call.is_allowed("baremetal:node:list_all"):
            selected.append(resource.project_nodes(call))
            if {key.strip() for key in query.values("sort_key")} & {*RESTRICTED_FIELDS}:
                call.allow("baremetal:node:list_all")
        values = query.exact(*EQUALITY_FILTERS)
        if "chassis" in call.variables:
            values["chassis_uuid"] = call.variables["chassis"]
        for name, value in values.items():
            if value not in FILTER_CHOICES.get(name, {value}):
                raise bad_request(f'The {name} "{value[:80]}" is not valid')
            operand = resource.canonical_uuid(value, name) if name.endswith("uuid") else value
            selected.append(self.columns[name] == operand)
        flags = {
            "associated": node.instance_id.is_not(None),
            "sharded": node.shard.is_not(None),
            **{name: self.columns[name].is_(True) for name in ("maintenance", "retired")},
        }
        selected += [flags[n] if query_flag(call, n) else ~flags[n] for n in query.exact(*flags)]
        if (text := query.get("description_contains")) is not None:
            selected.append(node.description.contains(text, autoescape=True))
        if (project_id := query.get("project")) is not None:
            selected.append((node.owner == project_id) | (node.lessee == project_id))
        is_other_conductor = query.get("conductor") not in {None, self._service.node}
        if is_other_conductor or "shard" in query or "parent_node" in query:
            selected.append(sa.false())
        return selected

    async def present(self, db: Connection, call: ApiRequest, page: list[JsonObject]) -> None:
        nodes = {node["uuid"]: node for node in page}
        for node_id, node in nodes.items():
            node |= {"traits": [], "conductor": self._service.node}
            for name in ("ports", "states", "portgroups", "volume"):
                node[name] = links(call, "nodes", node_id, name)
            if node["provision_state"] == states.AVAILABLE and minor(call) < 2:
                node["provision_state"] = None
            if node["provision_state"] == states.INSPECT_WAIT and minor(call) < 39:
                node["provision_state"] = states.INSPECTING
            node["instance_info"] = {
                key: MASK if SECRET_KEY.search(key) else value
                for key, value in node["instance_info"].items()
            }
            for name in RESTRICTED_FIELDS:
                rule = f"baremetal:node:get:{name}"
                if not call.is_allowed(rule, resource.node_facts(node)):
                    notice = f"** Redacted - requires {rule} permission. **"
                    node[name] = {"content": notice} if name.endswith("info") else notice
        for row in await rows.filter_in(db, tables.trait, "node_id", nodes, "trait"):
            nodes[row["node_id"]]["traits"].append(row["trait"])

    def authorize_patch(self, call: ApiRequest, facts: JsonObject, names: set[str]) -> None:
        for rule in sorted({UPDATE_RULES.get(name, "update") for name in names} or {"update"}):
            call.allow(f"baremetal:node:{rule}", facts)
        call.query.reject_unknown("reset_interfaces")
        if "reset_interfaces" in call.query:
            require_version(call, 45, "The parameter reset_interfaces")
        if query_flag(call, "reset_interfaces") and "driver" not in names:
            raise bad_request("The reset_interfaces parameter can only be used with a new driver.")

    async def prepare(
        self, db: Connection, call: ApiRequest, row: Row | None, document: JsonObject
    ) -> JsonObject:
        if row is None:
            call.allow()
        node = cast("NodeRow", row or operations.new_node(self._service, document["driver"]))
        node = cast("NodeRow", {**node, "id": document["uuid"]})
        values: JsonObject = {"interfaces": _interfaces(call, row, document)}
        if group := document["conductor_group"]:
            raise bad_request(f'No conductor service is registered for conductor group "{group}".')
        chassis_id = document["chassis_uuid"]
        if chassis_id and not await rows.by_id(db, tables.chassis, chassis_id):
            raise bad_request(f"Chassis {chassis_id} could not be found.")
        for flag in ("protected", "retired", "maintenance"):
            reason = f"{flag}_reason"
            if not document[flag] and document[reason] not in {None, dict(node)[reason]}:
                raise bad_request(f"The {reason} field can only be set when {flag} is True")
            document[reason] = document[reason] if document[flag] else None
        if not document["maintenance"]:
            values |= {"fault": None, "power_failures": 0} if node["maintenance"] else {}
        if row is not None:
            values |= await self._check_changes(db, call, node, document, values["interfaces"])
        elif minor(call) < 11:
            values["provision_state"] = states.AVAILABLE
        return values | operations.with_driver_info(self._service, node, document["driver_info"])

    async def _check_changes(
        self,
        db: Connection,
        call: ApiRequest,
        node: NodeRow,
        document: JsonObject,
        interfaces: dict[str, str],
    ) -> JsonObject:
        """Raise Fault 409 if the node's state forbids a change; return further column values."""
        changed = {name for name, value in self.document(node).items() if document[name] != value}
        state, subject = node["provision_state"], f"Node {node['id']}"
        if changed - {"maintenance", "maintenance_reason"}:
            if state not in states.UPDATE_ALLOWED:
                raise conflict(
                    f"{subject} can not be updated while a state transition is in progress."
                )
            operations.check_unlocked(node)
        is_deployed = state not in UNDEPLOYED and not document["maintenance"]
        ends_allocation = "instance_uuid" in changed and node["allocation_id"] is not None
        forbidden = {
            "driver or interfaces": "driver" in changed or interfaces != node["interfaces"],
            "resource_class": "resource_class" in changed and node["resource_class"],
            "allocation": ends_allocation,
        }
        for name, is_changed in forbidden.items():
            if is_changed and is_deployed:
                raise conflict(
                    f"{subject} can not have its {name} updated unless it is in one of allowed "
                    f"({', '.join(UNDEPLOYED)}) states or in maintenance mode."
                )
        if "protected" in changed and document["protected"] and state != states.ACTIVE:
            raise conflict(f'{subject} can only be made protected in provision state "active".')
        if "retired" in changed and document["retired"] and state == states.AVAILABLE:
            raise conflict(f'{subject} can not be retired in provision state "available".')
        if "instance_uuid" in changed and node["instance_id"] and document["instance_uuid"]:
            raise conflict(f"{subject} is associated with instance {node['instance_id']}.")
        allocation = await rows.first_by(db, tables.allocation, node_id=node["id"])
        if "owner" in changed and state == states.ACTIVE:
            call.allow("baremetal:node:update_owner_provisioned", resource.node_facts(node))
        if "owner" in changed and allocation and allocation["owner"]:
            raise conflict(f"{subject} can not change its owner while a project has allocated it.")
        if not ends_allocation:
            return {}
        await rows.delete(db, tables.allocation, tables.allocation.c.node_id == node["id"])
        return {"allocation_id": None}

    async def store(self, db: Connection, row: Row | None, values: JsonObject) -> Row:
        changes: Any = values
        if row is not None:
            return await operations.update_node(self._service, db, cast("NodeRow", row), changes)
        node: NodeRow = operations.new_node(self._service, values["driver"]) | changes
        await operations.insert_node(self._service, db, node)
        return node

    async def remove(self, db: Connection, row: Row) -> None:
        await operations.delete_node(self._service, db, cast("NodeRow", row))


def _interfaces(call: ApiRequest, row: Row | None, document: JsonObject) -> dict[str, str]:
    """Return a node's hardware interfaces, with the driver's default for each unset one."""
    driver = document["driver"]
    if driver not in DRIVERS:
        raise bad_request(f"No conductor service registered which supports driver {driver}.")
    reset = row["interfaces"] if row and query_flag(call, "reset_interfaces") else {}
    interfaces = {}
    for name, enabled in DRIVERS[driver].interfaces.items():
        choice = document.get(f"{name}_interface")
        interfaces[name] = enabled[0] if choice in {None, reset.get(name)} else choice
        if interfaces[name] not in enabled:
            raise bad_request(
                f"{name} interface implementation '{choice}' is not supported by hardware type "
                f"{driver}. Use: {', '.join(enabled)}."
            )
    return interfaces


class Chassis(Resource):
    """The handlers for chassis."""

    noun, path, kind, table, list_rule = "Chassis", "chassis", "chassis", tables.chassis, "get"
    fields: ClassVar[Mapping[str, Field]] = {
        **resource.COMMON_FIELDS,
        "description": Field(ShortText),
        "nodes": Field(),
    }
    summary = ("uuid", "description")

    async def present(self, db: Connection, call: ApiRequest, page: list[JsonObject]) -> None:
        for chassis in page:
            chassis["nodes"] = links(call, "chassis", chassis["uuid"], "nodes")

    async def remove(self, db: Connection, row: Row) -> None:
        if await rows.first_by(db, tables.node, chassis_id=row["id"]):
            raise bad_request(
                f"Cannot complete the requested action because chassis {row['id']} contains nodes."
            )
        await super().remove(db, row)
