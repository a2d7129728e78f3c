"""The steps of server jobs that act on a bare-metal node instead of a host."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from computed.agent.config_drive import build_iso
from computed.bare_metal import BareMetalDriver, NodeStatus
from computed.contract import RUNNING
from computed.db import servers
from computed.guest import drive_secrets, metadata
from computed.jobs import devices
from computed.jobs.server_job import WAIT_S, ServerJob
from computed.service import Service
from computed.tables.server import ServerRow
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection

# Power targets by task state. As in Nova, the hard target follows if the soft target fails.
POWER_TARGETS = {
    "powering-on": ("power on",),
    "powering-off": ("soft power off", "power off"),
    "rebooting": ("soft rebooting", "rebooting"),
    "rebooting_hard": ("rebooting",),
}


def driver_of(service: Service) -> BareMetalDriver:
    """Return the bare-metal driver, or raise Refused if its service is disabled."""
    if not service.bare_metal:
        raise Refused("NoBareMetal", "the bare-metal service is disabled")
    return service.bare_metal[0]


async def claim_node(db: Connection, service: Service, server: ServerRow) -> None:
    """Claim a new server's node, after its ports. The interfaces get the node's MAC addresses."""
    nics = await servers.get_nics(db, server["id"])
    macs = await driver_of(service).claim(db, server, [nic["port_id"] or "" for nic in nics])
    for nic, mac in zip(nics, macs, strict=True):
        await rows.update(db, servers.NICS, nic["id"], {"mac": mac})


async def _wait_until_idle(job: ServerJob) -> NodeStatus | None:
    feed = job.service.observed_state_changed.of(job.server_id)
    while True:
        mark, server = feed.mark, await job.server()
        async with job.service.database.read() as db:
            status = await driver_of(job.service).status(db, server)
        if status is None or not status.is_busy:
            return status
        await feed.wait(WAIT_S, mark)


async def _run_step(
    job: ServerJob, step: str, start: Callable[[Connection, ServerRow], Awaitable[None]]
) -> NodeStatus:
    """Start an operation on the node, unless an earlier attempt has, and wait for its end."""
    while step not in job.parameters.get("steps", []):
        await _wait_until_idle(job)
        async with job.transaction() as db:
            server = await servers.get(db, job.server_id)
            status = await driver_of(job.service).status(db, server)
            if status is None:
                break
            if not status.is_busy:
                await start(db, server)
                await job.save_progress(db, steps=[*job.parameters.get("steps", []), step])
    if (status := await _wait_until_idle(job)) is None:
        raise Refused("NoNode", "the bare-metal node no longer belongs to the server")
    return status


async def deploy(job: ServerJob) -> None:
    """Deploy or rebuild the server's node, or raise Refused with the node's reason."""
    service = job.service
    root = next(iter(await job.disks()), None)
    if root is not None:
        root = await devices.ensure_volume(job, root)
    server, nics = await job.server(), await job.nics()
    server["drive_secrets"] = drive_secrets.decrypt(service, server)
    async with service.database.read() as db:
        addresses = await devices.get_addresses(db, service, nics)
    inputs = metadata.MetadataInputs(server, [root] if root else [], nics, addresses)
    config_drive = await service.env.offload(partial(build_iso, metadata.drive_files(inputs)))

    async def start(db: Connection, current: ServerRow) -> None:
        await driver_of(service).deploy(db, current, root, config_drive)
        task_state = "rebuild_spawning" if current["launched_us"] else "spawning"
        await servers.update(
            db, service, job.server_id, present=True, power=RUNNING, task_state=task_state
        )

    status = await _run_step(job, "deploy", start)
    if not status.is_deployed:
        raise Refused("NotDeployed", status.error or "the deployment of the node was aborted")
    if root is not None:
        await job.update_disk(root["id"], plugged=True)


async def undeploy(job: ServerJob) -> None:
    """Release the server's node without waiting for its cleaning, or raise Refused."""
    server, driver = await job.server(), driver_of(job.service)
    # A deployment that waits for the machine can be interrupted, so do not wait until it ends.
    while True:
        try:
            async with job.transaction() as db:
                await driver.undeploy(db, server)
            break
        except Refused as error:
            if error.code != "NodeBusy":
                raise
            await job.service.observed_state_changed.of(job.server_id).wait(WAIT_S)
    if (status := await _wait_until_idle(job)) is not None:
        raise Refused("NotUndeployed", status.error or "the node was not undeployed")


async def set_power(job: ServerJob, *targets: str, label: str = "") -> None:
    """Try power targets in order until one succeeds, or raise Refused with the last reason.

    `label` distinguishes a job's second use of a target from a retry.
    """
    error = ""
    for target in targets:

        async def start(db: Connection, server: ServerRow, target: str = target) -> None:
            await driver_of(job.service).set_power(db, server, target)
            await servers.update(db, job.service, job.server_id, commands=[])

        if not (error := (await _run_step(job, label + target, start)).error):
            return
    raise Refused("NoPowerChange", error)
