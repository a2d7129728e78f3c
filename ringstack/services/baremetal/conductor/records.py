"""Changes to node rows: creation, updates, history and provisioning states."""

from __future__ import annotations

from typing import Any, cast, get_type_hints

import sqlalchemy as sa

from core.errors import Conflict, NotFound, Refused
from core.jobs.queue import SECOND_US, Job, Requester
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.table import Partial
from ringstack.services.baremetal import network, states, tables
from ringstack.services.baremetal.drivers.catalog import DRIVERS
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import (
    JOBS,
    POWER,
    TRANSITION,
    WAIT,
    JobParameters,
    NodeRow,
    PortRow,
)

MASK = "******"
HISTORY_MAX = 300
REASON_MAX = 4096
POWER_DEADLINE_S = 300


def new_node(service: Service, driver: str) -> NodeRow:
    """Return a node in the state `enroll` with default values. Raise Refused for a bad driver."""
    if driver not in DRIVERS:
        raise Refused(
            "NoValidHost",
            "No valid host was found. Reason: No conductor service registered which supports "
            f'driver {driver[:255]} for conductor group "".',
        )
    # The bare types of the columns that are not nullable construct their empty values.
    row: dict[str, Any] = {
        name: None if tables.node.c[name].nullable else hint()
        for name, hint in get_type_hints(NodeRow).items()
    }
    row |= {
        "id": service.new_id(),
        "driver": driver,
        "interfaces": {name: enabled[0] for name, enabled in DRIVERS[driver].interfaces.items()},
        "provision_state": states.ENROLL,
        "created_us": service.now_us(),
    }
    return cast("NodeRow", row)


def new_port(service: Service, node_id: str, address: str) -> PortRow:
    """Return a port with default values."""
    row: dict[str, Any] = dict.fromkeys(PortRow.__annotations__)
    row |= {"id": service.new_id(), "node_id": node_id, "address": address, "extra": {}}
    row |= {"local_link_connection": {}, "pxe_enabled": True, "is_smartnic": False}
    return cast("PortRow", row | {"created_us": service.now_us()})


def with_driver_info(service: Service, node: NodeRow, driver_info: JsonObject) -> Partial[NodeRow]:
    """Return the changes that store `driver_info`. A masked password retains the stored one."""
    secrets = {}
    for key, value in driver_info.items():
        if value == MASK and key in node["driver_secrets"]:
            secrets[key] = node["driver_secrets"][key]
        elif value is not None and any(
            word in key.lower() for word in ("password", "secret", "token", "kg_key")
        ):
            secrets[key] = service.seal(node["id"], str(value))
    return {"driver_info": driver_info | dict.fromkeys(secrets, MASK), "driver_secrets": secrets}


async def get_node(db: Connection, node_id: str) -> NodeRow:
    """Return a node, or raise NotFound."""
    if (node := await rows.by_id(db, tables.node, node_id)) is None:
        raise NotFound("NodeNotFound", f"Node {node_id} could not be found.")
    return node


async def insert_node(service: Service, db: Connection, node: NodeRow) -> None:
    """Insert a node and notify the observers."""
    await rows.insert(db, tables.node, node)
    for observer in service.hooks.node_changed:
        await observer(db, node)


async def update_node(
    service: Service, db: Connection, node: NodeRow, changes: Partial[NodeRow]
) -> NodeRow:
    """Update a node, notify the observers and return the new row."""
    await rows.update(db, tables.node, node["id"], {**changes, "updated_us": service.now_us()})
    node = await get_node(db, node["id"])
    for observer in service.hooks.node_changed:
        await observer(db, node)
    return node


def is_locked(node: NodeRow) -> bool:
    """Return True while a transition or a power action is running."""
    return node["provision_state"] in states.PHASES or node["target_power_state"] is not None


def check_unlocked(node: NodeRow) -> None:
    """Raise Conflict while a transition or a power action is running."""
    if is_locked(node):
        raise Conflict(
            "NodeLocked",
            f"Node {node['id']} is locked by host {node['reservation']}, please retry after the "
            "current operation is completed.",
        )


async def add_event(
    service: Service, db: Connection, node: NodeRow, kind: str, event: str, severity: str = "INFO"
) -> None:
    """Append an event to a node's history, and delete the events beyond `HISTORY_MAX`."""
    history, is_of_node = tables.history, tables.history.c.node_id == node["id"]
    query = sa.select(sa.func.max(history.c.sequence)).where(is_of_node)
    sequence = ((await rows.fetch_values(db, query))[0] or 0) + 1
    row: tables.HistoryRow = {
        "id": service.new_id(),
        "node_id": node["id"],
        "sequence": sequence,
        "severity": severity,
        "event_type": kind,
        "event": event[:REASON_MAX],
        "conductor": service.node,
        "user": node["operation"].get("user_id"),
        "created_us": service.now_us(),
    }
    await rows.insert(db, history, row)
    await rows.delete(db, history, is_of_node, history.c.sequence <= sequence - HISTORY_MAX)


def _job(service: Service, node: NodeRow, kind: str) -> Job[JobParameters]:
    operation = node["operation"]
    # Each node is its own share of the worker, so that one administrator can use all slots.
    requester = Requester(node["id"], operation.get("user_id", ""), operation.get("request_id", ""))
    return Job(service.new_id(), kind, node["id"], requester, service.now_us())


async def start_power_action(
    service: Service, db: Connection, node: NodeRow, target: str, timeout_s: int = 0
) -> None:
    """Queue a power action. A node without a controller changes its state at once."""
    result = states.POWER_RESULTS[target]
    if not DRIVERS[node["driver"]].controller.is_remote:
        await update_node(service, db, node, {"power_state": result})
        return
    parameters = JobParameters(target=target, timeout_s=timeout_s)
    job = _job(service, node, POWER)
    await JOBS.add(db, job._replace(deadline_s=POWER_DEADLINE_S + timeout_s, parameters=parameters))
    after_commit(db, "baremetal", service.wake)
    await update_node(
        service, db, node, {"target_power_state": result, "reservation": service.node}
    )


async def enter(
    service: Service, db: Connection, node: NodeRow, state: str, changes: Partial[NodeRow]
) -> NodeRow:
    """Move a node to a provisioning state, and replace its job with the job of that state.

    Every state except a wait state revokes the token. A state without a job ends the operation.
    """
    await JOBS.end_for(db, node["id"], TRANSITION, WAIT)
    values: Partial[NodeRow] = {
        "provision_state": state,
        "provision_updated_us": service.now_us(),
        "reservation": service.node if state in states.PHASES else None,
    }
    if state == states.DELETING:  # The tear-down powers the machine off anyway.
        await JOBS.end_for(db, node["id"], POWER)
        values["target_power_state"] = None
    if state not in states.WAITS:
        values["token"] = ""
    if state not in states.TRANSIENT:
        values |= {"target_provision_state": None, "operation": {}}
        values |= {"clean_step": {}, "deploy_step": {}}
    imported_id = node["operation"].get("imported_id")
    if imported_id and state not in {states.DEPLOYING, states.DEPLOY_WAIT}:
        await service.images.delete(db, imported_id)
    event = f"The provision state changed from {node['provision_state']} to {state}."
    node = await update_node(service, db, node, {**values, **changes})
    await add_event(service, db, node, "provisioning", event)
    if state in states.PHASES:
        job, deadline_s = _job(service, node, TRANSITION), states.PHASES[state].deadline_s
        # The job waits for a power action, which must not use up its time limit.
        if power_job := await rows.first_by(db, JOBS.table, subject_id=node["id"], kind=POWER):
            deadline_s += max(0, power_job["deadline_us"] - job.now_us) // SECOND_US
        await JOBS.add(db, job._replace(deadline_s=deadline_s))
        after_commit(db, "baremetal", service.wake)
    elif state in states.WAITS:
        delay_s = states.PHASES[states.WAITS[state]].wait_s
        await JOBS.add(db, _job(service, node, WAIT)._replace(delay_s=delay_s))
    return node


async def fail(service: Service, db: Connection, node: NodeRow, reason: str) -> None:
    """Move a node from a transient state to its failure state, and power off its ramdisk."""
    state = node["provision_state"]
    phase = states.PHASES[states.WAITS.get(state, state)]
    message = f"Failed to {phase.activity} node {node['id']}: {reason}"[:REASON_MAX]
    changes: Partial[NodeRow] = {"last_error": message}
    if phase.wait:
        changes["target_provision_state"] = node["target_provision_state"]
    if node["clean_step"]:  # As in Ironic, a partly cleaned machine needs an operator.
        changes |= {"maintenance": True, "maintenance_reason": message}
        changes["fault"] = states.CLEAN_FAILURE
    await add_event(service, db, node, phase.activity, message, "ERROR")
    has_started = node["operation"].get("has_started")
    if has_started:
        await network.detach_networks(db, service, node)
    node = await enter(service, db, node, phase.failed, changes)
    if has_started:
        await JOBS.end_for(db, node["id"], POWER)
        await start_power_action(service, db, node, states.POWER_OFF)
