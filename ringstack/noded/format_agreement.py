"""The exchange between node daemons that raises the shared format (`core.shared_format`).

The primary node polls the members while its release supports a newer format than the active one.
Another node polls the primary node between its promise and the activation. At all other times, no
messages are sent.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterable

from core.env import Env
from core.errors import Conflict, Corrupt, RingstackError
from core.format_record import read_formats, write_formats
from core.installation import Installation
from core.rpc.link import Link
from core.rpc.membership import Member, Membership
from core.rpc.mtls import Trust
from core.shared_format import (
    FormatState,
    Reports,
    promised_by_all,
    supported_by_all,
    with_active,
    with_promise,
)
from objectd.identity import raise_device_format
from ring.store import RingStore
from ringstack.noded import wire
from ringstack.noded.cluster_state.checkout import change, retried
from ringstack.noded.device_cluster_record import device_paths

log = logging.getLogger("ringstack.noded")

EVERY_S = 2.0
RESPONSE_TIMEOUT_S = 3.0
QUERIES_MAX = 32  # Concurrent connections to other nodes.


def promise(installation: Installation, version: int) -> FormatState:
    """Promise a format durably if the node's release supports it, and return the node's state.

    Raises:
        OSError: The promise cannot be stored.
    """
    state = read_formats(installation)
    if (promised := with_promise(state, version)) != state:
        write_formats(installation, promised)
        mark_devices(installation)
    return promised


def activate(installation: Installation, version: int) -> None:
    """Store a format as active, if the node has promised it. Raises OSError."""
    state = read_formats(installation)
    if (activated := with_active(state, version)) != state:
        write_formats(installation, activated)
        log.info("shared format %d is active", activated.active)


def mark_devices(installation: Installation) -> None:
    """Copy the node's promise to its devices, where it survives a restore of an older backup."""
    promised = read_formats(installation).promised
    for path in device_paths(installation):
        with contextlib.suppress(Corrupt, OSError):  # A failed disk must not stop the node.
            raise_device_format(path, promised)


async def query_formats(
    env: Env, installation: Installation, members: Iterable[Member], *, promise_of: int = 0
) -> Reports:
    """Return the states of the members that respond. This node's state comes from its file.

    With `promise_of`, the other members first promise that format. Only the primary node may
    request a promise.
    """
    node, key = installation.config().node, installation.secrets().cluster_key
    trust, limit = Trust(installation.identity), asyncio.Semaphore(QUERIES_MAX)
    reports = {node: read_formats(installation)}

    async def query(member: Member) -> None:
        async with limit:
            link = Link(env, member.address, key, trust=trust, node=member.name)
            with contextlib.closing(link), contextlib.suppress(TimeoutError, Corrupt):
                async with asyncio.timeout(2 * RESPONSE_TIMEOUT_S):
                    if not await link.wait_up(RESPONSE_TIMEOUT_S):
                        return
                    reply = await link.request(wire.FORMATS, 0, b"", wire.encode(promise_of))
                if reply.status == wire.OK:
                    reports[member.name] = wire.decode(reply.body, FormatState)
                elif reply.status == wire.BAD:  # The node's release predates the operation.
                    reports[member.name] = FormatState()

    await asyncio.gather(*(query(member) for member in members if member.name != node))
    return reports


async def raise_format(env: Env, installation: Installation) -> None:
    """Run both phases once on the primary node. They change nothing unless every member responds.

    Raises:
        Conflict: A ring command holds the lock.
        Refused: The membership list is outdated.
        Unavailable: The database failed.
        OSError: The state cannot be stored.
    """
    trust, rings = Trust(installation.identity), RingStore(installation.ring)
    members = trust.membership().members
    reports = await query_formats(env, installation, members)
    version = supported_by_all([member.name for member in members], reports)
    if version <= read_formats(installation).active:
        return
    from ringstack.noded.primary import require_newest  # Imports the certificate library.

    # A join holds the same lock, so the new node either inherits the promise or is listed below.
    with rings.locked():
        promise(installation, version)
    reports = await query_formats(env, installation, members, promise_of=version)

    # A join through another controller either commits first, or repeats and sees its promise.
    @retried
    def read_membership() -> Membership:
        with change(installation) as state:
            require_newest(state.membership(), state.rings.current())
            return state.membership()

    membership = await asyncio.to_thread(read_membership)
    activate(installation, promised_by_all([member.name for member in membership.members], reports))


async def follow_primary(env: Env, installation: Installation) -> None:
    """Copy the active format from the primary node, if it responds. Raises OSError."""
    membership = Trust(installation.identity).membership()
    primary = [member for member in membership.members if member.name == membership.keeper]
    reports = await query_formats(env, installation, primary)
    activate(installation, max(report.active for report in reports.values()))


async def agree_forever(env: Env, installation: Installation, *, is_primary: bool) -> None:
    """Take part in raising the shared format of a cluster, until cancelled."""
    while True:
        await asyncio.sleep(EVERY_S)
        try:
            state = read_formats(installation)
            if is_primary and state.release.newest > state.active:
                await raise_format(env, installation)
            elif state.promised > state.active:
                await follow_primary(env, installation)
        except Conflict:
            continue
        except (RingstackError, OSError) as error:
            log.warning("cannot raise the shared format: %s", error)
