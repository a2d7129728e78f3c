"""The operations on nodes that the API and the compute driver share.

A function with a `db` argument runs in the caller's write transaction. The others call the node's
controller, and must run outside any transaction. The caller enforces the policy.
"""

from __future__ import annotations

from typing import Any

from core.api.context import RequestContext
from core.errors import Conflict, Forbidden, Refused
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.baremetal import network, states, tables
from ringstack.services.baremetal.conductor import instance, records
from ringstack.services.baremetal.conductor.machine import (
    SOFT_POWER_TIMEOUT_S,
    boot_mode,
    controller_of,
)
from ringstack.services.baremetal.conductor.ramdisk import ERASE, ERASE_METADATA
from ringstack.services.baremetal.conductor.records import (
    check_unlocked,
    insert_node,
    new_node,
    new_port,
    update_node,
    with_driver_info,
)
from ringstack.services.baremetal.diskless import authorize_deployment, is_diskless
from ringstack.services.baremetal.drivers.catalog import DRIVERS, INTERFACES
from ringstack.services.baremetal.drivers.controller import unsupported
from ringstack.services.baremetal.drivers.redfish import MEDIA_TYPES
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import JOBS, NodeRow

__all__ = [
    "attach_media",
    "attach_vif",
    "check_unlocked",
    "delete_node",
    "detach_media",
    "detach_vif",
    "get_boot_device",
    "inject_nmi",
    "insert_node",
    "is_diskless",
    "new_node",
    "new_port",
    "provision",
    "set_boot_device",
    "set_maintenance",
    "set_power",
    "supported_boot_devices",
    "update_node",
    "validate",
    "vif_ids",
    "with_driver_info",
]

POWER_TIMEOUT_S_MAX = 24 * 3600
# The interfaces that must be valid before a state is entered.
REQUIRED_INTERFACES = {
    states.INSPECTING: ("power", "inspect"),
    states.CLEANING: ("power",),
    states.DEPLOYING: ("power", "boot", "deploy", "network"),
}


def _invalid_state(action: str, node: NodeRow) -> Refused:
    return Refused(
        "InvalidStateRequested",
        f'The requested action "{action[:80]}" can not be performed on node "{node["id"]}" while '
        f'it is in state "{node["provision_state"]}".',
    )


def _check_unprotected(node: NodeRow) -> None:
    if node["protected"]:
        message = f"Node {node['id']} is protected and cannot be undeployed, rebuilt or deleted."
        raise Forbidden("NodeProtected", message)


async def delete_node(service: Service, db: Connection, node: NodeRow) -> None:
    """Delete a node with its dependent rows. A node in use must be in maintenance."""
    check_unlocked(node)
    if node["instance_id"] and not node["maintenance"]:
        message = f"Node {node['id']} is associated with instance {node['instance_id']}."
        raise Conflict("NodeAssociated", message)
    _check_unprotected(node)
    if node["provision_state"] not in states.DELETE_ALLOWED and not node["maintenance"]:
        raise Conflict(
            "InvalidState",
            f'Can not delete node "{node["id"]}" while it is in provision state '
            f'"{node["provision_state"]}". Valid provision states to perform deletion are: '
            f'"{", ".join(sorted(states.DELETE_ALLOWED))}", or set the node into maintenance mode',
        )
    for observer in service.hooks.node_deleted:
        await observer(db, node)
    await network.detach_networks(db, service, node)
    for vif_id in await vif_ids(db, node["id"]):
        await network.detach_vif(db, service, node, vif_id)
    if imported_id := node["operation"].get("imported_id"):
        await service.images.delete(db, imported_id)
    await rows.delete(db, JOBS.table, JOBS.table.c.subject_id == node["id"])
    await rows.delete(db, tables.allocation, tables.allocation.c.node_id == node["id"])
    await rows.delete(db, tables.node, tables.node.c.id == node["id"])


async def set_maintenance(
    service: Service, db: Connection, node: NodeRow, *, enabled: bool, reason: str | None = None
) -> None:
    """Set or clear maintenance mode. Both clear the fault, so power sync does not undo them."""
    changes: Partial[NodeRow] = {"maintenance": enabled, "fault": None, "power_failures": 0}
    changes["maintenance_reason"] = reason if enabled else None
    await update_node(service, db, node, changes)


async def provision(
    service: Service,
    db: Connection,
    context: RequestContext,
    node: NodeRow,
    verb: str,
    *,
    config_drive: str | JsonObject | None = None,
    clean_steps: list[JsonObject] | None = None,
) -> None:
    """Apply a provisioning verb, and queue the job of the new state.

    A tear-down cancels a power action in progress. Other transitions wait for it.

    Raises:
        Refused: The state does not allow the verb, or the node or a parameter is invalid.
        Conflict: Another transition is running, or a retired node is to be provided.
        Forbidden: The node is protected.
    """
    verb = states.ALIASES.get(verb, verb)
    if node["provision_state"] in states.PHASES:
        check_unlocked(node)
    if (transition := states.TRANSITIONS.get((verb, node["provision_state"]))) is None:
        raise _invalid_state(verb, node)
    await _check_verb(service, db, node, verb, transition.state)
    if verb == "abort" and node["provision_state"] in states.WAITS:
        await records.fail(service, db, node, "The operation was aborted by request.")
        return
    operation: JsonObject = {"user_id": context.identity.user_id, "request_id": context.request_id}
    changes: Partial[NodeRow] = {"target_provision_state": transition.target, "last_error": None}
    if verb == "clean":
        operation["step"] = _erase_step(clean_steps or [])
    elif verb == "inspect":
        changes |= {"inspection_started_us": service.now_us(), "inspection_finished_us": None}
    elif transition.state == states.DEPLOYING:
        await authorize_deployment(db, service, context, node["id"])
        if await _needs_image(db, node):
            operation |= await instance.authorize_image(service, db, context, node)
    if config_drive:
        changes["config_drive"] = instance.seal_config_drive(service, node, config_drive)
    if transition.state in states.PHASES:
        changes["operation"] = operation
    await records.enter(service, db, node, transition.state, changes)


async def _check_verb(
    service: Service, db: Connection, node: NodeRow, verb: str, state: str
) -> None:
    if verb in {"deleted", "rebuild"}:
        _check_unprotected(node)
    if state == states.DEPLOYING and node["maintenance"]:
        raise Refused(
            "NodeInMaintenance",
            f"The provisioning operation can't be performed on node {node['id']} because it's in "
            "maintenance mode.",
        )
    if verb == "provide" and node["retired"]:
        raise Conflict(
            "NodeIsRetired",
            f"The provide operation can't be performed on node {node['id']} because it is retired.",
        )
    for name in REQUIRED_INTERFACES.get(state, ()):
        if not (outcome := await _validate_interface(service, db, node, name))["result"]:
            message = f"Failed to validate {name} info for node {node['id']}: {outcome['reason']}"
            raise Refused("InvalidParameter", message)


def _erase_step(clean_steps: list[JsonObject]) -> str:
    """Return the one step that has the effect of all requested clean steps."""
    if not clean_steps or any(
        step.get("interface") != "deploy"
        or step.get("step") not in (ERASE, ERASE_METADATA)
        or step.get("args")
        for step in clean_steps
    ):
        raise Refused(
            "InvalidParameter",
            f"The supported clean steps are {ERASE} and {ERASE_METADATA} of the deploy interface, "
            "without arguments.",
        )
    return ERASE if any(step["step"] == ERASE for step in clean_steps) else ERASE_METADATA


async def _needs_image(db: Connection, node: NodeRow) -> bool:
    return node["interfaces"]["deploy"] != "fake" and not await is_diskless(db, node["id"])


async def validate(service: Service, db: Connection, node: NodeRow) -> dict[str, JsonObject]:
    """Return whether the node has the information that each interface needs, without connecting."""
    names = (name for name in INTERFACES if name != "vendor")
    return {name: await _validate_interface(service, db, node, name) for name in names}


async def _validate_interface(
    service: Service, db: Connection, node: NodeRow, name: str
) -> JsonObject:
    implementation = node["interfaces"][name]
    if implementation.startswith("no-"):
        reason = f"Driver {node['driver']} does not support {name} (disabled or not implemented)."
        return {"result": None, "reason": reason}
    try:
        if name in {"power", "management"}:
            controller_of(service, node)
        elif name == "boot":
            boot_mode(node)
        elif name == "deploy" and implementation != "fake":
            instance.check_supported(node)
            if await _needs_image(db, node):
                instance.image_request(node)
    except Refused as error:
        return {"result": False, "reason": error.message}
    if implementation in {"agent", "direct"} and not await rows.first_by(
        db, tables.port, node_id=node["id"], pxe_enabled=True
    ):
        return {"result": False, "reason": "The node has no port with pxe_enabled."}
    return {"result": True}


async def set_power(
    service: Service,
    db: Connection,
    context: RequestContext,
    node: NodeRow,
    target: str,
    timeout_s: int | None = None,
) -> None:
    """Start a power action. Raise Refused if it is invalid, or Conflict if the node is locked."""
    is_cleaning = node["provision_state"] in {states.CLEANING, states.CLEAN_WAIT}
    if target not in states.POWER_RESULTS or is_cleaning:
        raise _invalid_state(target, node)
    if timeout_s is not None and not 0 < timeout_s <= POWER_TIMEOUT_S_MAX:
        raise Refused("InvalidParameter", f"The timeout must be 1 to {POWER_TIMEOUT_S_MAX} s.")
    check_unlocked(node)
    controller_of(service, node)
    is_soft = target in {states.SOFT_POWER_OFF, states.SOFT_REBOOT}
    timeout_s = timeout_s or (SOFT_POWER_TIMEOUT_S if is_soft else 0)
    node = await update_node(service, db, node, {"last_error": None})
    node["operation"] = {"user_id": context.identity.user_id, "request_id": context.request_id}
    await records.add_event(service, db, node, "power", f"The action '{target}' was requested.")
    await records.start_power_action(service, db, node, target, timeout_s)


async def attach_vif(
    service: Service,
    db: Connection,
    context: RequestContext,
    node: NodeRow,
    vif_id: str,
    port_id: str | None = None,
) -> None:
    """Attach a Networking port to a free port of an unlocked node, or to the port `port_id`."""
    check_unlocked(node)
    await network.attach_vif(db, service, context, node, vif_id, port_id)


async def detach_vif(service: Service, db: Connection, node: NodeRow, vif_id: str) -> None:
    """Detach a Networking port from an unlocked node."""
    check_unlocked(node)
    await network.detach_vif(db, service, node, vif_id)


async def vif_ids(db: Connection, node_id: str) -> list[str]:
    """Return the IDs of the Networking ports that are attached to a node."""
    ports = await rows.filter_by(db, tables.port, node_id=node_id)
    return [port["vif_id"] for port in ports if port["vif_id"]]


def supported_boot_devices(node: NodeRow) -> list[str]:
    """Return the boot devices of a node's driver."""
    return list(DRIVERS[node["driver"]].controller.boot_devices)


async def get_boot_device(service: Service, node: NodeRow) -> dict[str, Any]:
    """Return `boot_device` and `persistent`. Without a controller, they are the last values set."""
    controller = controller_of(service, node)
    recorded = node["boot_device"] or "pxe", node["is_boot_persistent"]
    device, persistent = await controller.boot_device() if controller.is_remote else recorded
    return {"boot_device": device, "persistent": persistent}


async def set_boot_device(
    service: Service, node: NodeRow, device: str, *, persistent: bool
) -> None:
    """Select the device for the next boot, or for all future boots."""
    check_unlocked(node)
    if device not in supported_boot_devices(node):
        raise Refused("InvalidParameter", f"Invalid boot device {device[:80]} specified.")
    controller = controller_of(service, node)
    await controller.set_boot_device(device, boot_mode(node), persistent=persistent)
    changes: Partial[NodeRow] = {"boot_device": device, "is_boot_persistent": persistent}
    async with service.database.write() as db:
        await update_node(service, db, node, changes)


async def attach_media(service: Service, node: NodeRow, device_type: str, url: str) -> None:
    """Insert the image at an HTTP(S) URL, which the controller downloads, as virtual media."""
    check_unlocked(node)
    if device_type not in MEDIA_TYPES or not url.startswith(("http://", "https://")):
        raise unsupported("this device type or URL scheme for virtual media")
    await controller_of(service, node).set_media(device_type, url)


async def detach_media(service: Service, node: NodeRow, device_type: str | None = None) -> None:
    """Eject the virtual media of one type, or of all types."""
    check_unlocked(node)
    if device_type not in {None, *MEDIA_TYPES}:
        raise unsupported("this device type for virtual media")
    await controller_of(service, node).set_media(device_type, None)


async def inject_nmi(service: Service, node: NodeRow) -> None:
    """Send a non-maskable interrupt to a machine."""
    check_unlocked(node)
    await controller_of(service, node).inject_nmi()
