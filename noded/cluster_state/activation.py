"""The move of the cluster state into the database, and changes to the set of controller nodes."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from core.installation import Installation, database_url
from core.rpc.membership import encode_signed
from core.rpc.mtls import Trust
from core.sql.database import Database
from core.sql.schema_upgrade import migrate
from noded import certificate_authority
from noded.cluster_state import documents
from noded.cluster_state.migrations import SCHEMA
from noded.cluster_state.settings.sync import seed as seed_shared_settings
from ring.store import RingStore

MEMBERSHIP = "identity/roster.json"


async def activate(installation: Installation, controllers: Sequence[str]) -> None:
    """Create the tables and sign a list with `controllers`. Run it on the primary node."""
    database = Database(database_url(installation, installation.config()))
    try:
        await migrate(database, SCHEMA)
        with RingStore(installation.ring).locked():
            old = Trust(installation.identity).membership()
            if old.controllers == tuple(controllers):
                return
            if not old.controllers:
                await seed_shared_settings(installation, database)
            membership = msgspec.structs.replace(
                old, version=old.version + 1, controllers=tuple(controllers)
            )
            signed = certificate_authority.sign(installation.identity, membership)
            async with database.write() as db:
                version = (await documents.read(db, MEMBERSHIP)).version
                body = encode_signed(signed)
                await documents.write(db, MEMBERSHIP, body, expected_version=version)
            certificate_authority.store_membership(installation.identity, signed)
    finally:
        await database.close()


async def set_controllers(installation: Installation, controllers: Sequence[str]) -> None:
    """Replace the controller nodes. Run it on a controller node."""
    await activate(installation, controllers)
