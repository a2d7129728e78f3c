"""Quiescing of a running guest while the snapshots for an image are taken.

As in Nova, the image property `hw_qemu_guest_agent` enables quiescing, and `os_require_quiesce`
makes it mandatory. The host guarantees the thaw; see `computed.agent.freezer`.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

from computed import states
from computed.errors import invalid
from computed.guest import image_properties
from computed.jobs.server_job import ServerJob
from computed.tables.server import ServerRow
from core.errors import Refused, RingstackError

log = logging.getLogger("ringstack.compute")


def applies_to(server: ServerRow) -> bool:
    """Return True if the server is running and its image declares a guest agent."""
    return server["vm_state"] == states.ACTIVE and image_properties.has_agent(server)


def check_possible(server: ServerRow) -> None:
    """Raise Refused if a running server requires quiescing but has no guest agent channel."""
    running = server["vm_state"] == states.ACTIVE
    if (
        running
        and image_properties.requires_quiesce(server)
        and not image_properties.has_agent(server)
    ):
        raise invalid(
            f"Cannot quiesce instance {server['id']}: its image sets os_require_quiesce, but "
            "the QEMU guest agent is not enabled (hw_qemu_guest_agent). Stop the server first."
        )


async def take_snapshots(
    job: ServerJob, create_snapshots: Callable[[], Awaitable[None]], *, started: bool
) -> None:
    """Freeze the guest if the job requests it, run `create_snapshots`, and thaw the guest.

    `create_snapshots` must start the snapshots and wait for them. Set `started` if an earlier
    attempt at this job has already started them. The guest is then not frozen again: the snapshots
    are consistent only if the earlier attempt's freeze still holds.

    Raises:
        Refused: The image requires quiescing and the guest was not frozen throughout.
    """
    if not job.parameters.get("quiesce"):
        await create_snapshots()
        return
    server, lease_id = await job.server(), job.job_row["id"]
    host = server["host"] or ""
    if not started:
        try:
            await job.service.agents.freeze(host, job.server_id, lease_id)
        except RingstackError as error:
            _handle_quiesce_failure(server, error.message)
    try:
        await create_snapshots()
    finally:
        problem = await _thaw(job, host, lease_id)
    if problem:
        _handle_quiesce_failure(server, problem)
    async with job.transaction() as db:
        await job.save_progress(db, quiesce=False)


async def _thaw(job: ServerJob, host: str, lease_id: str) -> str:
    """Thaw the guest. Return why the snapshots may be inconsistent, or an empty string."""
    try:
        stayed_frozen = await job.service.agents.thaw(host, job.server_id, lease_id)
    except RingstackError as error:
        return error.message
    return "" if stayed_frozen else "the file systems were not frozen for the whole snapshot"


def _handle_quiesce_failure(server: ServerRow, reason: str) -> None:
    if image_properties.requires_quiesce(server):
        message = f"could not quiesce the guest, which os_require_quiesce demands: {reason}"
        raise Refused("NotQuiesced", message)
    log.warning("the snapshot of server %s is only crash-consistent: %s", server["id"], reason)
