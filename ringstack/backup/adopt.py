"""Recovery of volumes and images that are newer than the restored database, and have no row."""

from __future__ import annotations

import contextlib
import os
import uuid
from collections.abc import AsyncIterator
from pathlib import Path

from blockd import repair
from core.disk_writer import write_all
from core.installation import Installation, database_url
from core.real import RealEnv
from core.sql.database import Database
from imaged.content import CHUNK_BYTES, data_runs, raw_volume_id
from store.cluster_store import ClusterStore
from store.connect import connect
from volume.contract import BLOCK_STORAGE, IMAGES, Volumes
from volume.manager import volumes_on

CONNECT_TIMEOUT_S = 10.0


@contextlib.asynccontextmanager
async def open_volumes(installation: Installation) -> AsyncIterator[Volumes]:
    """Yield the volumes of all services in a running cloud."""
    env = RealEnv()
    with contextlib.closing(connect(installation, env)) as cluster:
        await cluster.wait_up(CONNECT_TIMEOUT_S)
        yield volumes_on(env, ClusterStore(cluster), installation.volume_keys)


async def write_image(volumes: Volumes, volume_id: str, path: Path) -> None:
    """Write the data of an image's volume to a new sparse file with mode 600.

    Only the image's row had the exact size, so the file can end with up to a block of zeros.

    Raises:
        NotFound: The image service has no such volume, or its upload did not complete.
        Unavailable: The object store does not respond.
        OSError: The file cannot be written.
    """
    snapshot_id = volume_id.removesuffix(raw_volume_id(""))
    disk = await volumes.for_service(IMAGES).view(volume_id, snapshot_id=snapshot_id)
    async with contextlib.AsyncExitStack() as cleanup:
        cleanup.push_async_callback(disk.close)
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        cleanup.callback(os.close, descriptor)
        try:
            for offset in range(0, disk.size, CHUNK_BYTES):
                chunk = bytes(await disk.read(offset, min(CHUNK_BYTES, disk.size - offset)))
                for start, length in data_runs(chunk):
                    write_all(descriptor, [chunk[start : start + length]], offset + start)
            os.ftruncate(descriptor, disk.size)
            os.fsync(descriptor)
        except BaseException:
            path.unlink()  # noqa: ASYNC240
            raise


async def register_unmanaged(installation: Installation, volume_id: str) -> None:
    """Record a stored volume as unmanaged, so that the Block Storage API can manage it.

    Raises:
        NotFound: The object store has no such volume of the block storage service.
        Conflict: A volume record already references the data.
        Unavailable: The object store or the database does not respond.
    """
    async with open_volumes(installation) as volumes:
        volume = await volumes.for_service(BLOCK_STORAGE).describe(volume_id)
    database = Database(database_url(installation, installation.config()))
    try:
        async with database.write() as db:
            await repair.register_unmanaged(db, volume, str(uuid.uuid4()))
    finally:
        await database.close()
