"""The places that receive archives: the cloud's object store, a directory and an S3 bucket."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Protocol
from urllib.parse import urlsplit

from blockd.backup.s3_target import S3Chunks
from core.backup_status import LOCAL_DIRECTORY, S3, read_status
from core.errors import NotFound, Refused
from core.installation import Config, Installation, local_url, object_url
from core.real import RealEnv
from core.settings.block_storage import BackupTarget
from ringstack.noded.backup.create import copy_durably
from ringstack.noded.backup.retention import NAME, name_prefix
from store.cluster_store import ClusterStore
from store.connect import connect
from store.contract import Store
from store.record import Draft, ListQuery, ObjectName

# S3 and Swift clients can reach only the accounts of projects, whose names start with `AUTH_`.
ACCOUNT, CONTAINER = ".backups", "archives"
S3_PREFIX = "ringstack"
S3_TIMEOUT_S = 1800.0
S3_BYTES_MAX = 5 << 30  # The limit of a single PUT.
CONNECT_TIMEOUT_S = 10.0
CHUNK_BYTES = 1 << 20


class Destination(Protocol):
    """A place that stores archives by name. Every method may raise RingstackError or OSError."""

    async def put(self, name: str, source: Path) -> None:
        """Store a file durably."""
        ...

    async def get(self, name: str, target: Path) -> None:
        """Write an archive to a file."""
        ...

    async def names(self, prefix: str) -> list[str]:
        """Return the names that start with a prefix."""
        ...

    async def delete(self, name: str) -> None:
        """Delete an archive."""
        ...


class StoreDestination:
    """A reserved account in the cloud's own object store."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def put(self, name: str, source: Path) -> None:
        async def chunks() -> AsyncIterator[bytes]:
            with source.open("rb") as file:
                while chunk := file.read(CHUNK_BYTES):
                    yield chunk

        # With full replicas, a single device is enough to read a stripe.
        policy = max(self._store.policies, key=lambda policy: policy.replicas)
        await self._store.create_container(ACCOUNT, CONTAINER, policy=None, change={})
        await self._store.put_object(
            ObjectName(ACCOUNT, CONTAINER, name),
            chunks(),
            lambda _: Draft("application/octet-stream", {}),
            policy=policy.name,
        )

    async def get(self, name: str, target: Path) -> None:
        stored = await self._store.get_object(ObjectName(ACCOUNT, CONTAINER, name))
        with target.open("wb") as file:
            async for chunk in self._store.read(stored):
                file.write(chunk)

    async def names(self, prefix: str) -> list[str]:
        try:
            page = await self._store.list_objects(ACCOUNT, CONTAINER, ListQuery(prefix=prefix))
        except NotFound:
            return []
        return [row.name for row in page.rows]

    async def delete(self, name: str) -> None:
        await self._store.delete_object(ObjectName(ACCOUNT, CONTAINER, name))


class DirectoryDestination:
    """A directory outside the data directory.

    It is never created, because a missing directory may be a file system that is not mounted. The
    mount point may also be the directory itself. The first backup therefore writes a marker file,
    and later ones require that file or an archive of this cloud.

    Raises:
        Refused: The directory is inside the data directory.
        NotFound: The directory is missing, or is not the one that received earlier archives.
    """

    def __init__(self, installation: Installation) -> None:
        config = installation.config()
        directory, prefix = Path(config.backup.directory), name_prefix(config.installation)
        if directory.resolve().is_relative_to(installation.data.resolve()):
            raise Refused(
                "BadDestination",
                f"backup.directory {directory} is inside the data directory: choose another disk",
            )
        if not directory.is_dir():
            raise NotFound(
                "BadDestination", f"backup.directory {directory} does not exist: create or mount it"
            )
        self._directory, self._marker = directory, directory / f".{prefix}marker"
        last = read_status(installation).copies.get(LOCAL_DIRECTORY)
        was_used = last is not None and last.directory in {"", config.backup.directory}
        if was_used and not self._marker.exists() and not any(directory.glob(f"{prefix}*")):
            raise NotFound(
                "BadDestination",
                f"backup.directory {directory} lacks this cloud's earlier archives and its marker: "
                f"mount its file system. If the directory is new, run `touch {self._marker}`",
            )

    async def put(self, name: str, source: Path) -> None:
        if not self._marker.exists():
            self._marker.touch(0o600)
        copy_durably(source, self._directory / name)  # This also syncs the marker's entry.

    async def get(self, name: str, target: Path) -> None:
        copy_durably(self._directory / name, target)

    async def names(self, prefix: str) -> list[str]:
        return [path.name for path in self._directory.iterdir() if path.name.startswith(prefix)]

    async def delete(self, name: str) -> None:
        (self._directory / name).unlink(missing_ok=True)


class S3Destination:
    """A bucket of another S3 service."""

    def __init__(self, config: Config) -> None:
        settings = config.backup
        own_urls = (object_url(config), local_url(config, config.object_port))
        if urlsplit(settings.s3_endpoint).netloc in {urlsplit(url).netloc for url in own_urls}:
            raise Refused(
                "BadDestination", "backup.s3_endpoint is this cloud: choose another S3 service"
            )
        target = BackupTarget(
            settings.s3_endpoint,
            settings.s3_bucket,
            settings.s3_access_key,
            settings.s3_secret_key,
            settings.s3_region,
        )
        self._bucket = S3Chunks(RealEnv(), target, timeout_s=S3_TIMEOUT_S, size_max=S3_BYTES_MAX)

    async def put(self, name: str, source: Path) -> None:
        await self._bucket.put(S3_PREFIX, name, source.read_bytes())  # noqa: ASYNC240

    async def get(self, name: str, target: Path) -> None:
        target.write_bytes(await self._bucket.get(S3_PREFIX, name))  # noqa: ASYNC240

    async def names(self, prefix: str) -> list[str]:
        return await self._bucket.names(S3_PREFIX, prefix)

    async def delete(self, name: str) -> None:
        await self._bucket.delete(S3_PREFIX, name)


@contextlib.asynccontextmanager
async def open_destination(installation: Installation, kind: str) -> AsyncIterator[Destination]:
    """Yield one of the `configured_kinds` of destinations.

    Raises:
        Refused: The settings are unusable, or the object store's node is not running.
    """
    config = installation.config()
    if kind == LOCAL_DIRECTORY:
        yield DirectoryDestination(installation)
    elif kind == S3:
        yield S3Destination(config)
    elif installation.supervisor_pid() is None:
        raise Refused("NotRunning", "the cloud is not running; start it with `ringstack up`")
    else:
        with contextlib.closing(connect(installation, RealEnv(), background=True)) as cluster:
            await cluster.wait_up(CONNECT_TIMEOUT_S)
            yield StoreDestination(ClusterStore(cluster))


async def archive_names(destination: Destination, installation_id: str) -> list[str]:
    """Return the names of a cloud's archives at a destination, oldest first."""
    return sorted(filter(NAME.fullmatch, await destination.names(name_prefix(installation_id))))
