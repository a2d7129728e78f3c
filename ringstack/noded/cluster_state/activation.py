"""The move of the cluster state into the database, and changes to the set of controller nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from core.auth import keyring
from core.errors import Refused, Unavailable
from core.installation import Installation
from core.real import RealEnv
from core.rpc.membership import Membership, encode_signed
from core.rpc.mtls import Trust
from core.sql.database import Connection
from core.sql.schema_upgrade import migrate
from ring.store import RingStore
from ringstack.noded import certificate_authority, ring_lock
from ringstack.noded.cluster_state import cache, checkout, sealed_keys, staging, state_rows
from ringstack.noded.cluster_state.cache import MEMBERSHIP, State
from ringstack.noded.cluster_state.lease import FIRST_TERM
from ringstack.noded.cluster_state.migrations import SCHEMA
from ringstack.noded.cluster_state.settings.sync import seed as seed_shared_settings
from ringstack.noded.cluster_state.transactions import open_database, open_session
from ringstack.noded.controllers import query_status, require_signer

HANDOVER_S = 60.0
POLL_S = 0.25


async def activate(installation: Installation, controllers: Sequence[str]) -> None:
    """Move the cluster state into the database, and appoint the controllers.

    Run it on the primary node, while the node daemons of the other controllers are running. It is
    idempotent, and returns when every controller holds the CA key.

    Raises:
        Refused: This is not the primary node, it has no shared database, or it is not among
            `controllers`.
        NotFound: A controller is not a member.
        Conflict: A ring command is running.
        Unavailable: The database failed, or a controller did not fetch the CA key in time.
    """
    require_signer(installation, Trust(installation.identity).membership())
    if not installation.config().database:
        raise Refused("NoDatabase", "high availability needs a database that all nodes share")
    database = open_database(installation)
    try:
        await migrate(database, SCHEMA)
        if not checkout.has_controllers(installation):
            await seed_shared_settings(installation, database)
    finally:
        await database.close()
    await asyncio.to_thread(_move_to_database, installation, controllers)
    await set_controllers(installation, controllers)


def _move_to_database(installation: Installation, controllers: Sequence[str]) -> None:
    # A keyring that a daemon created on first use would exist on only one node for a moment.
    for directory in (installation.credential_keys, installation.volume_keys):
        keyring.create(directory, RealEnv())
    rings = RingStore(installation.ring)
    with ring_lock.locked(rings, cache.LOCK_WAIT_S), open_session(installation) as session:
        old = Trust(installation.identity).membership()
        rings.draft()  # Resets a draft that is older than the ring.
        files = staging.read_state(installation.data)
        membership = old if old.controllers else old.with_controllers(controllers, old.keeper)
        signed = certificate_authority.sign(installation.identity, membership)
        first = State({**files.documents, MEMBERSHIP: encode_signed(signed)}, files.epochs)

        async def initialize(db: Connection, now_us: int) -> State | None:
            if await _is_in_use(db, old):
                return None
            await state_rows.initialize(db, now_us, first)
            return first

        if (state := session.write(initialize)) is None:
            state = session.write(state_rows.load_confirmed)
            cache.verify(installation, state)
        # Before the list is published, or another controller could store its own recovery key.
        sealed_keys.synchronize(installation)
        cache.write_files(installation, state)


async def _is_in_use(db: Connection, local: Membership) -> bool:
    """Return True if nodes follow the rows, which the files must then not replace.

    An activation that was interrupted before it installed its list leaves rows that no node reads.
    """
    if (lease := await state_rows.read_lease(db)) is None:
        return False
    stored_version = cache.version_of((await state_rows.load(db)).state.documents, MEMBERSHIP)
    return bool(local.controllers) or (lease.term > FIRST_TERM and stored_version > local.version)


async def set_controllers(installation: Installation, controllers: Sequence[str]) -> None:
    """Replace the controllers, and return when each of them holds the CA key.

    Run it on a controller. It is idempotent. If the primary node is not among `controllers`, the
    role moves to one that is. A node that is no longer a controller deletes its CA key.

    Raises:
        Refused: This node is not a controller, or no node with the CA key would remain one.
        NotFound: A controller is not a member.
        Unavailable: The database failed, or a new controller did not fetch the CA key in time.
    """
    membership, node = Trust(installation.identity).membership(), installation.config().node
    if not membership.controllers:
        raise Refused("NoControllers", "high availability is off: run `ringstack ha enable`")
    require_signer(installation, membership)
    new_names = [name for name in controllers if name not in membership.controllers]
    holders = [node] if node in controllers else await _key_holders(installation, controllers)
    if not holders:
        raise Refused(
            "NoAuthorityKey",
            f"cannot appoint {', '.join(controllers)}: none of them responds and holds the "
            "cluster's CA key. Keep at least one running controller",
        )
    await asyncio.to_thread(_commit_controllers, installation, controllers, holders[0])
    # An earlier call may have appointed a node without waiting for it.
    await _wait_for_key_holders(installation, new_names or controllers)


@checkout.retried
def _commit_controllers(installation: Installation, controllers: Sequence[str], heir: str) -> None:
    with checkout.change(installation) as state:
        old = state.membership()
        if set(old.controllers) == set(controllers):
            return
        require_signer(installation, old)
        if heir not in old.controllers:
            raise Refused("NoAuthorityKey", f"node {heir} is no longer a controller: try again")
        keeper = old.keeper if old.keeper in controllers else heir
        signed = certificate_authority.sign(
            installation.identity, old.with_controllers(controllers, keeper)
        )
        certificate_authority.store_membership(state.identity, signed)


async def _key_holders(installation: Installation, names: Sequence[str]) -> list[str]:
    """Return the named nodes that hold the CA key. This node is assumed to hold it."""
    env, node = RealEnv(), installation.config().node
    membership = Trust(installation.identity).membership()
    others = [member for member in membership.members if member.name in set(names) - {node}]
    statuses = await asyncio.gather(*(query_status(env, installation, peer) for peer in others))
    holders = {node, *(status.node for status in statuses if status and status.has_authority_key)}
    return [name for name in names if name in holders]


async def _wait_for_key_holders(installation: Installation, names: Sequence[str]) -> None:
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + HANDOVER_S
    while missing := sorted(set(names) - set(await _key_holders(installation, names))):
        if loop.time() > deadline_s:
            raise Unavailable(
                "NoAuthorityKey",
                f"the controllers are appointed, but {', '.join(missing)} did not fetch the "
                f"cluster's CA key within {HANDOVER_S:.0f} s: check that the node is running "
                "(`ringstack node list`), and repeat the command",
            )
        await asyncio.sleep(POLL_S)
