"""The conductor's side of the ramdisk protocol, which the boot server calls in its transactions."""

from __future__ import annotations

from core.errors import Refused
from core.jobs.queue import SECOND_US
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.baremetal import ramdisk_protocol as protocol
from ringstack.services.baremetal import states, tables
from ringstack.services.baremetal.conductor.instance import config_drive
from ringstack.services.baremetal.conductor.records import enter, fail, new_port, update_node
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import JOBS, NodeRow

__all__ = ["boot_token", "config_drive", "heartbeat", "poll", "report"]

TASKS = {states.CLEAN_WAIT: "erase", states.DEPLOY_WAIT: "deploy"}
ERASE, ERASE_METADATA = "erase_devices", "erase_devices_metadata"
# Heartbeats cannot extend a wait beyond this time. Overwriting a large disk takes more than a day.
WAIT_S_MAX = {states.CLEAN_WAIT: 72 * 3600, states.DEPLOY_WAIT: 6 * 3600}
DISCOVERED_PORTS_MAX = 32


def new_token(service: Service, node: NodeRow) -> Partial[NodeRow]:
    """Return the changes that replace a node's token."""
    token = service.env.random_bytes(24).hex()
    return {"token": service.seal(node["id"], token)}


def boot_token(service: Service, node: NodeRow) -> str | None:
    """Return the token of the current attempt, or None if the node must not boot the ramdisk.

    The token exists from just before the power-on until the end of the wait state.
    """
    return service.unseal(node["id"], node["token"]) if node["token"] else None


async def poll(
    service: Service, db: Connection, node: NodeRow, inventory: protocol.Inventory
) -> str:
    """Process a hardware report and return the agent's task, or `WAIT` if it has none."""
    state, operation = node["provision_state"], node["operation"]
    if state not in states.WAITS:
        return protocol.WAIT
    hints = node["instance_info"].get("root_device") or node["properties"].get("root_device")
    changes: Partial[NodeRow] = {"operation": operation | {"is_claimed": True}}
    if (mode := inventory["boot"]["current_boot_mode"]) in {"bios", "uefi"}:
        changes["boot_mode"] = mode
    try:
        if state == states.INSPECT_WAIT:
            await _store_inventory(service, db, node, inventory)
            changes["properties"] = node["properties"] | protocol.node_properties(inventory, hints)
            task = protocol.WAIT
        elif state == states.CLEAN_WAIT:
            await _check_disk_count(db, node, inventory)
            changes["clean_step"] = {"interface": "deploy", "step": operation["step"], "args": {}}
            task = protocol.erase_task(metadata_only=operation["step"] == ERASE_METADATA)
        else:
            changes["deploy_step"] = {"interface": "deploy", "step": "write_image", "args": {}}
            image = operation["image_bytes"], operation["checksum"]
            task = protocol.deploy_task(inventory, hints, *image, operation["config_drive_bytes"])
    except Refused as error:
        await fail(service, db, node, error.message)
        return protocol.WAIT
    if not operation.get("is_claimed"):
        node = await update_node(service, db, node, changes)
    if state == states.INSPECT_WAIT:
        await _resume(service, db, node)
    return task


async def heartbeat(service: Service, db: Connection, node: NodeRow) -> None:
    """Restart the time limit of a wait state, at most once a minute and up to `WAIT_S_MAX`."""
    state, job = node["provision_state"], JOBS.table
    if state not in TASKS:
        return
    due_us = min(
        service.now_us() + states.PHASES[states.WAITS[state]].wait_s * SECOND_US,
        (node["provision_updated_us"] or 0) + WAIT_S_MAX[state] * SECOND_US,
    )
    await rows.update_where(
        db,
        job,
        {"lease_us": due_us, "deadline_us": due_us + 600 * SECOND_US},
        (job.c.subject_id == node["id"]) & (job.c.kind == tables.WAIT) & job.c.owner.is_(None),
        job.c.lease_us < due_us - 60 * SECOND_US,
    )


async def report(service: Service, db: Connection, node: NodeRow, result: protocol.Result) -> None:
    """End a wait state with the agent's result. Raise Refused if the agent had no such task."""
    if TASKS.get(node["provision_state"]) != result.task or not node["operation"].get("is_claimed"):
        raise Refused("BadReport", f"The node has no task '{result.task}'.")
    if result.error is None:
        await _resume(service, db, node)
    else:
        await fail(service, db, node, f"The ramdisk reported an error: {result.error}")


async def _resume(service: Service, db: Connection, node: NodeRow) -> None:
    changes: Partial[NodeRow] = {"operation": node["operation"] | {"is_done": True}}
    await enter(service, db, node, states.WAITS[node["provision_state"]], changes)


async def _check_disk_count(db: Connection, node: NodeRow, inventory: protocol.Inventory) -> None:
    """Raise Refused if an inspected disk is missing, because its data would survive the erase."""
    inspection = await rows.first_by(db, tables.inventory, node_id=node["id"])
    expected = len(inspection["inventory"]["disks"]) if inspection else 0
    if len(inventory["disks"]) < expected:
        raise Refused(
            "MissingDisk",
            f"The ramdisk found {len(inventory['disks'])} of the {expected} disks in the node's "
            "inventory. If a disk was removed, inspect the node again.",
        )


async def _store_inventory(
    service: Service, db: Connection, node: NodeRow, inventory: protocol.Inventory
) -> None:
    await rows.delete(db, tables.inventory, tables.inventory.c.node_id == node["id"])
    row: tables.InventoryRow = {"node_id": node["id"], "inventory": inventory, "plugin_data": {}}
    await rows.insert(db, tables.inventory, row)
    port_count = await rows.count(db, tables.port, tables.port.c.node_id == node["id"])
    for card in inventory["interfaces"][:DISCOVERED_PORTS_MAX]:
        address = card["mac_address"]
        is_new = await rows.first_by(db, tables.port, address=address) is None
        if is_new and port_count < DISCOVERED_PORTS_MAX:
            port = new_port(service, node["id"], address)
            await rows.insert(db, tables.port, {**port, "pxe_enabled": False})
            port_count += 1
