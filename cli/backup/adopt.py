"""Recovery of a volume that is newer than the restored database, and therefore has no row."""

from __future__ import annotations

import contextlib
import uuid

from blockd.db.references import is_referenced_by_volume
from blockd.service import GIB
from blockd.tables.unmanaged import UnmanagedRow, unmanaged
from core.errors import Conflict
from core.installation import Installation, database_url
from core.real import RealEnv
from core.sql import rows
from core.sql.database import Database
from store.cluster_store import ClusterStore
from store.connect import connect
from volume.contract import BLOCK_STORAGE
from volume.manager import volumes_on

CONNECT_TIMEOUT_S = 10.0


async def register_unmanaged(installation: Installation, volume_id: str) -> None:
    """Record a stored volume as unmanaged, so that the Block Storage API can manage it.

    Raises:
        NotFound: The object store has no such volume of the block storage service.
        Conflict: A volume record already references the data.
        Unavailable: The object store or the database does not respond.
    """
    env = RealEnv()
    with contextlib.closing(connect(installation, env)) as cluster:
        await cluster.wait_up(CONNECT_TIMEOUT_S)
        volumes = volumes_on(env, ClusterStore(cluster), installation.volume_keys)
        volume = await volumes.for_service(BLOCK_STORAGE).describe(volume_id)
    row: UnmanagedRow = {
        "engine_id": volume.id,
        "volume_id": volume.id,
        "size": -(-volume.size // GIB),
        "bootable": False,
        "encrypted": volume.encrypted,
        # The API only displays this ID. The volume's state names the real key.
        "encryption_key_id": str(uuid.uuid4()) if volume.encrypted else None,
        "created_us": volume.created_us,
    }
    database = Database(database_url(installation, installation.config()))
    try:
        async with database.write() as db:
            if await is_referenced_by_volume(db, volume.id):
                raise Conflict("NotOrphaned", f"volume {volume.id} already has a record")
            await rows.insert(db, unmanaged, row)
    finally:
        await database.close()
