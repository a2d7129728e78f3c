"""Calls to the controller nodes, which hold the CA key, and the distribution of that key."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator, Sequence

from core.env import Env
from core.errors import Refused, RingstackError, Unavailable
from core.installation import Installation
from core.real import sync_directory
from core.rpc.link import Link
from core.rpc.membership import Member, Membership
from core.rpc.mtls import AUTHORITY_KEY, Trust
from ringstack.noded import wire
from ringstack.noded.gossip import call_node

log = logging.getLogger("ringstack.noded")

CONNECT_S = 3.0
OPERATION_S = 30.0  # The controller may wait for the database twice.
KEY_POLL_S = 0.5


def has_authority_key(installation: Installation) -> bool:
    """Return True if this node holds the cluster's CA key."""
    return (installation.identity / AUTHORITY_KEY).exists()


def can_sign(installation: Installation, membership: Membership) -> bool:
    """Return True on a controller that has the CA key, or on the primary node if there are none."""
    node = installation.config().node
    if not membership.controllers:
        return node == membership.keeper
    return node in membership.controllers and has_authority_key(installation)


def require_signer(installation: Installation, membership: Membership) -> None:
    """Raise Refused, naming the nodes to use, unless `can_sign` returns True."""
    if can_sign(installation, membership):
        return
    if membership.controllers:
        names = ", ".join(membership.controllers)
        raise Refused(
            "NotController", f"this operation needs the cluster's CA key: use one of {names}"
        )
    member = membership.member(membership.keeper)
    where = "" if member is None else f" at {member.address}"
    raise Refused(
        "NotKeeper",
        f"this operation must run on the primary node: use node {membership.keeper}{where}",
    )


def _link_to(env: Env, installation: Installation, member: Member) -> Link:
    key, trust = installation.secrets().cluster_key, Trust(installation.identity)
    return Link(env, member.address, key, trust=trust, node=member.name)


async def query_status(
    env: Env, installation: Installation, member: Member, timeout_s: float = CONNECT_S
) -> wire.NodeStatus | None:
    """Return a node's status, or None if its daemon does not respond in time."""
    with (
        contextlib.closing(_link_to(env, installation, member)) as link,
        contextlib.suppress(TimeoutError, RingstackError),
    ):
        async with asyncio.timeout(timeout_s):
            await link.wait_up(timeout_s)
            return wire.decode(await call_node(link, wire.STATUS), wire.NodeStatus)
    return None


async def find_controller(env: Env, installation: Installation) -> Member:
    """Return the first controller that responds and holds the CA key, or raise Unavailable."""
    membership = Trust(installation.identity).membership()
    members = [member for member in membership.members if member.name in membership.controllers]
    async with contextlib.aclosing(_statuses(env, installation, members)) as statuses:
        async for member, status in statuses:
            if status.has_authority_key:
                return member
    raise Unavailable(
        "NoController",
        f"no controller node responds ({', '.join(membership.controllers)}), so nothing was "
        "changed: check this node's network, and see `ringstack node list`",
    )


async def _statuses(
    env: Env, installation: Installation, members: Sequence[Member]
) -> AsyncGenerator[tuple[Member, wire.NodeStatus], None]:
    """Yield the statuses of the members that respond, in the order of their responses."""
    by_name = {member.name: member for member in members}
    tasks = [asyncio.create_task(query_status(env, installation, member)) for member in members]
    try:
        for response in asyncio.as_completed(tasks):
            if (status := await response) is not None:
                yield by_name[status.node], status
    finally:
        for task in tasks:
            task.cancel()


async def call_controller(
    env: Env, installation: Installation, operation: int, body: bytes = b""
) -> bytes:
    """Send a request to one controller, and return the body of its reply.

    The request is sent only once, because it may have taken effect without a reply.

    Raises:
        Unavailable: No controller responds.
        Conflict: The controller rejected the request.
    """
    controller = await find_controller(env, installation)
    with contextlib.closing(_link_to(env, installation, controller)) as link:
        await link.wait_up(CONNECT_S)
        return await call_node(link, operation, body, timeout_s=OPERATION_S)


async def update_authority_key(
    env: Env, installation: Installation, membership: Membership
) -> None:
    """Fetch the CA key if the list names this node as a controller, and delete it otherwise.

    Raises:
        RingstackError: No controller provided the key.
        OSError: The key cannot be written or deleted.
    """
    is_controller = installation.config().node in membership.controllers
    if not membership.controllers or is_controller == has_authority_key(installation):
        return
    if is_controller:
        from ringstack.noded import certificate_authority  # Imports the certificate library.

        pem = await call_controller(env, installation, wire.AUTHORITY_KEY)
        certificate_authority.store_authority_key(installation.identity, pem)
        log.info("this node is a controller, and has received the cluster's CA key")
    else:
        (installation.identity / AUTHORITY_KEY).unlink()
        sync_directory(installation.identity)
        log.warning("this node is no longer a controller, and has deleted the cluster's CA key")


async def update_authority_key_forever(env: Env, installation: Installation, trust: Trust) -> None:
    """Repeat `update_authority_key` until cancelled."""
    failure = ""
    while True:
        try:
            await update_authority_key(env, installation, trust.membership())
            failure = ""
        except (RingstackError, OSError) as error:
            if failure != str(error):
                log.warning("cannot update the cluster's CA key: %s", error)
            failure = str(error)
        await asyncio.sleep(KEY_POLL_S)
