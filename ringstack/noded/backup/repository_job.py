"""A backup of all data to the repository, and the pruning of that repository.

The node daemon runs `python -m ringstack.noded.backup.repository_job --data DIR`.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import hashlib
import os
import shutil
import sqlite3
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from urllib.parse import urlsplit

import uvloop
from msgspec.structs import replace

from core.backup_status import (
    PROGRESS_FILE,
    REPOSITORY,
    Copy,
    backup_directory,
    read_status,
    record_result,
    repository_copy,
)
from core.errors import (
    Conflict,
    Forbidden,
    NotFound,
    Refused,
    RingstackError,
    Unavailable,
    describe,
)
from core.installation import Installation, local_url, object_url
from core.limits import STRIPE_BYTES
from core.outside_effects import OutsideEffects
from core.real import RealEnv, make_directory
from core.runtime.malloc_tuning import tune_for_bulk_copy
from ringstack.noded.backup import job
from ringstack.noded.backup.contents import keys_digest
from ringstack.noded.backup.create import staged_archive
from ringstack.noded.backup.exclusions import Exclusions
from ringstack.noded.backup.job import Report
from ringstack.noded.backup.recovery_key import ensure_key
from ringstack.noded.backup.snapshot import snapshot_postgresql, snapshot_sqlite_at
from ringstack.noded.backup.targets import open_target
from ringstack.noded.database_cluster.record import is_managed, reachable_url
from store.backup.create import RingCopy, content_id
from store.backup.format import Cipher, Manifest
from store.backup.packs import Packs, PackWriter, Progress, writing
from store.backup.prune import Retention, prune
from store.backup.repository import Repository
from store.backup.snapshot import RingSnapshot, SnapshotLost
from store.connect import connect, ring_of

INDEX_FILE = "index.sqlite"  # In the backup directory.
NEWEST_KEPT = 5
RETRY_DELAYS_S = (1.0, 5.0, 20.0)  # Before each further snapshot of one backup.
CONNECT_TIMEOUT_S = 5.0
PROGRESS_EVERY_S = 2.0


def cloud_id(installation: Installation) -> str:
    """Return the cloud's name in the repository. A restored cloud has a new ring and a new name."""
    seed = ring_of(installation).settings.seed
    return hashlib.sha256(f"{installation.config().installation} {seed}".encode()).hexdigest()[:16]


def open_repository(installation: Installation, key: str = "") -> Repository:
    """Return the configured repository, by default with the node's recovery key.

    Raises:
        Refused: No repository is configured, or it is a part of this cloud.
    """
    config = installation.config()
    target, location = open_target(config.backup), config.backup.repository
    if location.startswith("/"):
        is_own = Path(location).resolve().is_relative_to(installation.data.resolve())
    else:
        own_urls = (object_url(config), local_url(config, config.object_port))
        is_own = urlsplit(location).netloc in {urlsplit(url).netloc for url in own_urls}
    if is_own:
        text = f"backup.repository {location} is a part of this cloud: choose another place"
        raise Refused("BadDestination", text)
    return Repository(RealEnv(), target, key or ensure_key(installation))


@contextlib.contextmanager
def open_packs(repository: Repository, path: Path) -> Iterator[Packs]:
    """Yield the packs with the index at `path`, which only one process may use.

    Raises:
        Conflict: Another process uses the index (Busy).
        Unavailable: The index is damaged or its disk is full. The next use rebuilds it.
    """
    with path.with_suffix(".lock").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            text = "another backup, prune or restore is running: `ringstack doctor` shows a backup"
            raise Conflict("Busy", text) from None
        try:
            with contextlib.closing(sqlite3.connect(path)) as index:
                index.execute("PRAGMA journal_mode = WAL")
                index.execute("PRAGMA synchronous = NORMAL")
                yield Packs(repository, index)
        except sqlite3.DatabaseError as error:
            for ending in ("", "-wal", "-shm"):
                Path(f"{path}{ending}").unlink(missing_ok=True)
            raise Unavailable("BadIndex", f"cannot use {path} ({error}): try again") from None


@contextlib.asynccontextmanager
async def _claimed(installation: Installation, *, is_new: bool = False) -> AsyncIterator[Packs]:
    config, repository = installation.config(), open_repository(installation)
    OutsideEffects.of(installation, config).check("writing to the repository")
    with open_packs(repository, backup_directory(installation) / INDEX_FILE) as packs:
        was_used = repository_copy(read_status(installation), config) is not None
        if was_used and not is_new and not await repository.claims():
            raise NotFound(
                "NoRepository",
                f"{config.backup.repository} lacks this cloud's earlier backups: mount its file "
                "system. To start again, run `ringstack backup create --new-repository`",
            )
        await repository.claim(cloud_id(installation))
        try:
            yield packs
        finally:
            (installation.run / PROGRESS_FILE).unlink(missing_ok=True)


def occasionally(show: Progress) -> Progress:
    """Return a function that passes a state on to `show` once in `PROGRESS_EVERY_S`."""
    shown_s = time.monotonic()

    def progress(text: str) -> None:
        nonlocal shown_s
        if time.monotonic() - shown_s >= PROGRESS_EVERY_S:
            shown_s = time.monotonic()
            show(text)

    return progress


async def add_archive(writer: PackWriter, path: Path) -> list[bytes]:
    """Add an archive of the database and the keys, and return the IDs of its parts."""
    ids = []
    with path.open("rb") as file:
        while data := file.read(STRIPE_BYTES):
            ids.append(content_id(data))
            await writer.add({ids[-1]: data}, is_metadata=True)
    return ids


class DataBackup:
    """One backup of all data. `report` receives results, and `show` the progress."""

    def __init__(self, installation: Installation, report: Report, show: Progress) -> None:
        self._installation = installation
        self._config = installation.config()
        self._report = report
        self._show = show
        self._progress = occasionally(self._publish)
        self._scratch = installation.data / "scratch" / "data-backup"

    def _publish(self, text: str) -> None:
        self._show(text)
        with contextlib.suppress(OSError):  # A full disk must not stop the backup.
            (self._installation.run / PROGRESS_FILE).write_text(text)

    def run(self, *, is_new: bool = False) -> bool:
        """Create the backup, record the result in the status, and return True if it is flawless.

        Raises:
            Conflict: Another backup or a prune is running on this node.
        """
        try:
            copy = uvloop.run(self._create(is_new=is_new))
        except (RingstackError, OSError) as error:
            if isinstance(error, Conflict) and error.code == "Busy":
                raise
            self._report(f"{REPOSITORY}: failed: {describe(error)}")
            record_result(self._installation, {}, {REPOSITORY: describe(error)})
            return False
        record_result(self._installation, {REPOSITORY: copy}, {})
        self._report(f"{REPOSITORY}: stored backup {copy.name} ({copy.size_bytes:,} bytes sent)")
        if count := copy.unreadable_count:
            self._report(f"the cloud has lost the data of {count} records: run `ringstack fsck`")
        return not count

    async def _create(self, *, is_new: bool) -> Copy:
        installation, location = self._installation, self._config.backup.repository
        async with _claimed(installation, is_new=is_new) as packs:
            keys = keys_digest(installation)
            await packs.refresh(self._progress)
            async with writing(packs) as writer:
                manifest = await self._copy_with_retries(packs, writer)
            await packs.check_present(self._progress)
            name = await packs.repository.commit(manifest)
        disks = (os.stat(path).st_dev for path in (location, installation.data))  # noqa: PTH116
        is_local = location.startswith("/") and len(set(disks)) == 1
        copy = Copy(name, manifest.created_us, writer.sent_bytes, keys, location, is_local)
        return replace(
            copy, excluded=tuple(manifest.excluded), unreadable_count=len(manifest.unreadable)
        )

    async def _copy_with_retries(self, packs: Packs, writer: PackWriter) -> Manifest:
        for delay_s in RETRY_DELAYS_S:
            try:
                return await self._copy(packs, writer)
            except SnapshotLost:
                self._show("too few devices hold the snapshot: continuing with a new one")
                await asyncio.sleep(delay_s)
        return await self._copy(packs, writer)

    async def _copy(self, packs: Packs, writer: PackWriter) -> Manifest:
        installation, env = self._installation, packs.repository.env
        shutil.rmtree(self._scratch, ignore_errors=True)  # Left by a killed backup.
        make_directory(self._scratch)
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(shutil.rmtree, self._scratch)
            cluster = stack.enter_context(contextlib.closing(connect(installation, env)))
            await cluster.wait_up(CONNECT_TIMEOUT_S)
            snapshot, database = RingSnapshot(cluster), self._scratch / "database"
            created_us = env.wall_us()

            async def moment(begin: Callable[[], Awaitable[None]]) -> None:
                await stack.enter_async_context(snapshot.held(begin))

            if url := self._config.database:
                url = reachable_url(installation) if is_managed(url) else url
                await snapshot_postgresql(url, database, moment)
            elif installation.database_file.exists():
                await snapshot_sqlite_at(installation.database_file, database, moment)
            else:
                raise NotFound("NoDatabase", "the database is missing: see `ringstack doctor`")
            staged = await asyncio.to_thread(self._stage_archive, database, packs.repository)
            omitted = Exclusions(snapshot)
            await omitted.resolve(self._config.backup.exclude, database, self._report)
            copy = RingCopy(snapshot, packs, writer, self._progress)
            manifest = await copy.run(created_us, omitted.ranges)
            archive = await add_archive(writer, staged)  # Last, because a retry cannot reuse it.
        return replace(
            manifest,
            archive=archive,
            excluded=omitted.matched,
            excluded_volumes=sorted(omitted.volumes),
        )

    def _stage_archive(self, database: Path, repository: Repository) -> Path:
        with staged_archive(self._installation, snapshot=database) as (path, manifest):
            job.check_has_keys(self._installation, manifest)
            if Cipher(ensure_key(self._installation)).directory != repository.cipher.directory:
                text = "the recovery key changed during the backup: try again"
                raise Conflict("KeyChanged", text)
            return path.rename(self._scratch / path.name)


async def expired_backups(installation: Installation) -> list[str]:
    """Return the names of the backups that the retention settings do not keep."""
    settings = installation.config().backup
    retention = Retention(
        NEWEST_KEPT, settings.keep_days, settings.keep_weeks, settings.keep_months
    )
    return await retention.expired_in(open_repository(installation))


async def prune_repository(installation: Installation, names: Sequence[str], show: Progress) -> str:
    """Delete the named backups and all unneeded packs, and return a summary."""
    async with _claimed(installation) as packs:
        freed_bytes = await prune(packs, names, occasionally(show))
    return f"{REPOSITORY}: deleted {len(names)} backups, and freed {freed_bytes:,} bytes"


def run_scheduled(installation: Installation, report: Report) -> bool:
    """Create a backup and prune the repository. Return False if either has failed."""
    try:
        is_flawless = DataBackup(installation, report, lambda _: None).run()
    except Conflict as busy:
        report(busy.message)
        return True
    if not installation.config().backup.prune:
        return is_flawless
    try:  # A failed backup is followed by a prune too, because the repository may be full.
        if expired := uvloop.run(expired_backups(installation)):
            report(uvloop.run(prune_repository(installation, expired, lambda _: None)))
    except Forbidden as error:
        report(f"expired backups were kept, because deletion is not permitted: {error.message}")
    except RingstackError as error:
        report(text := f"the prune failed: {error.message}")
        if is_flawless:
            record_result(installation, {}, {REPOSITORY: f"the backup is complete, but {text}"})
        return False
    return is_flawless


if __name__ == "__main__":
    tune_for_bulk_copy()
    job.main(run_scheduled)
