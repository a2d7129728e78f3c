"""The jobs of the provisioning state machine.

Each step is idempotent: a repeated attempt starts by powering the machine off.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from core.errors import Refused
from core.jobs.worker import Finish, JobHandler, Worker
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.baremetal import diskless, network, states, tables
from ringstack.services.baremetal.conductor import power
from ringstack.services.baremetal.conductor.instance import config_drive, prepare_image
from ringstack.services.baremetal.conductor.machine import Machine
from ringstack.services.baremetal.conductor.ramdisk import ERASE, new_token
from ringstack.services.baremetal.conductor.records import enter, fail, get_node, update_node
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.states import POWER_OFF, POWER_ON
from ringstack.services.baremetal.tables import JOBS, JobParameters, JobRow, NodeRow

Outcome = tuple[str, Partial[NodeRow]]  # The next state, and the changes that accompany it.
NETWORKS = {
    states.INSPECTING: "inspection",
    states.CLEANING: "cleaning",
    states.DEPLOYING: "provisioning",
}


def _is_fake(node: NodeRow, interface: str) -> bool:
    return node["interfaces"][interface] == "fake"


async def _power_off(service: Service, node: NodeRow) -> Machine:
    """Power off a machine. From here on, a failure releases its networks and powers it off."""
    machine = Machine(service, node)
    await machine.switch(POWER_OFF)
    changes: Partial[NodeRow] = {"power_state": POWER_OFF, "token": ""}
    changes["operation"] = node["operation"] | {"has_started": True}
    async with service.database.write() as db:
        await update_node(service, db, node, changes)
    return machine


async def _boot_ramdisk(service: Service, node: NodeRow) -> Outcome:
    machine, state = await _power_off(service, node), node["provision_state"]
    async with service.database.write() as db:
        await network.attach_boot_network(db, service, node, NETWORKS[state])
        # The machine may request its boot script before the wait state is committed.
        await update_node(service, db, node, new_token(service, node))
    await machine.select_boot("pxe")
    await machine.switch(POWER_ON)
    return str(states.PHASES[state].wait), {"power_state": POWER_ON}


async def _leave_ramdisk(service: Service, node: NodeRow) -> None:
    machine = await _power_off(service, node)
    await machine.select_boot("disk")
    async with service.database.write() as db:
        await network.detach_networks(db, service, node)


async def _verify(service: Service, node: NodeRow) -> Outcome:
    return states.MANAGEABLE, {"power_state": await Machine(service, node).power_state()}


async def _adopt(service: Service, node: NodeRow) -> Outcome:
    async with service.database.read() as db:
        if await diskless.names_volume(db, node["id"]):
            raise Refused("InvalidParameter", "A diskless node cannot be adopted. Deploy it.")
    power_state = await Machine(service, node).power_state()
    if not _is_fake(node, "deploy"):
        async with service.database.write() as db:
            await network.attach_tenant_networks(db, service, node)
    return states.ACTIVE, {"power_state": power_state}


async def _inspect(service: Service, node: NodeRow) -> Outcome:
    if node["operation"].get("is_done"):
        await _leave_ramdisk(service, node)
    elif not _is_fake(node, "inspect"):
        return await _boot_ramdisk(service, node)
    finished_us = service.now_us()
    return states.MANAGEABLE, {"inspection_started_us": None, "inspection_finished_us": finished_us}


async def _clean(service: Service, node: NodeRow) -> Outcome:
    operation = node["operation"]
    is_enabled = "step" in operation or node["automated_clean"] is not False
    if operation.get("is_done"):
        await _leave_ramdisk(service, node)
    elif is_enabled and not _is_fake(node, "deploy"):
        return await _boot_ramdisk(service, {**node, "operation": {"step": ERASE} | operation})
    is_provided = node["target_provision_state"] == states.AVAILABLE and not node["retired"]
    return states.AVAILABLE if is_provided else states.MANAGEABLE, {}


async def _deploy(service: Service, node: NodeRow) -> Outcome:
    async with service.database.read() as db:
        is_diskless = await diskless.is_diskless(db, node["id"])
        names_volume = await diskless.names_volume(db, node["id"])
    if _is_fake(node, "deploy"):
        if names_volume:
            await diskless.attach(service, node["id"])
        return states.ACTIVE, {"power_state": POWER_ON}
    if not is_diskless and not node["operation"].get("is_done"):
        operation = await prepare_image(service, node)
        operation["config_drive_bytes"] = len(config_drive(service, node) or b"")
        return await _boot_ramdisk(service, {**node, "operation": operation})
    machine = await _power_off(service, node)
    await diskless.attach(service, node["id"])
    async with service.database.write() as db:
        await network.attach_tenant_networks(db, service, node)
    await machine.select_boot("pxe" if is_diskless else "disk")
    await machine.switch(POWER_ON)
    return states.ACTIVE, {"power_state": POWER_ON}


async def _tear_down(service: Service, node: NodeRow) -> Outcome:
    await _power_off(service, node)
    await diskless.detach(service, node["id"])
    async with service.database.write() as db:
        await network.detach_networks(db, service, node)
        for vif_id in await network.vif_ids(db, node):
            await network.detach_vif(db, service, node, vif_id)
        await rows.delete(db, tables.volume_target, tables.volume_target.c.node_id == node["id"])
    changes: Partial[NodeRow] = {"instance_id": None, "instance_info": {}, "config_drive": ""}
    changes |= {"allocation_id": None, "deploy_step": {}, "operation": node["operation"]}
    return states.CLEANING, changes


STEPS: dict[str, Callable[[Service, NodeRow], Awaitable[Outcome]]] = {
    states.VERIFYING: _verify,
    states.INSPECTING: _inspect,
    states.CLEANING: _clean,
    states.DEPLOYING: _deploy,
    states.DELETING: _tear_down,
    states.ADOPTING: _adopt,
}


async def _transition(service: Service, job: JobRow) -> Finish:
    async with service.database.read() as db:
        node = await get_node(db, job["subject_id"])
    state, changes = await STEPS[node["provision_state"]](service, node)

    async def finish(db: Connection) -> None:
        if node["provision_state"] == states.DELETING:
            await rows.delete(db, tables.allocation, tables.allocation.c.node_id == node["id"])
        await enter(service, db, await get_node(db, node["id"]), state, changes)

    return finish


async def _record_failure(service: Service, db: Connection, job: JobRow, reason: str) -> None:
    await fail(service, db, await get_node(db, job["subject_id"]), reason)


async def _expire_wait(service: Service, job: JobRow) -> Finish:
    async def finish(db: Connection) -> None:
        node = await get_node(db, job["subject_id"])
        reason = (
            "Timeout reached while waiting for the ramdisk to finish its task."
            if node["operation"].get("is_claimed")
            else "Timeout reached while waiting for callback from the ramdisk. Check that the "
            "machine boots from the provisioning network with an enrolled MAC address, and that "
            "the Debian package ipxe is installed on the host that serves the network's DHCP."
        )
        await fail(service, db, node, reason)

    return finish


def create_worker(service: Service) -> Worker[Service, JobParameters]:
    """Return the worker for transitions, wait deadlines and power actions."""
    handlers: dict[str, JobHandler[Service, JobParameters]] = {
        tables.TRANSITION: JobHandler(_transition, _record_failure),
        tables.WAIT: JobHandler(_expire_wait, _record_failure),
        tables.POWER: JobHandler(power.change_power, power.record_power_failure),
    }
    return Worker(service, JOBS, handlers)
