"""Creation of the archive of a running or stopped node."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import pwd
import shutil
import sqlite3
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

import pyrage

from core.backup_status import backup_directory
from core.errors import Corrupt, Unavailable
from core.installation import Config, Installation, is_database_lost
from core.real import chown_to_owner, locked_file, make_directory, sync_directory
from ring.store import local_devices
from ringstack.noded.backup import archive
from ringstack.noded.backup.archive import Manifest
from ringstack.noded.backup.contents import selected_files
from ringstack.noded.backup.recovery_key import ensure_key
from ringstack.noded.backup.snapshot import snapshot_postgresql, snapshot_sqlite, table_names
from ringstack.noded.database_cluster.record import is_managed, reachable_url

log = logging.getLogger("ringstack.backup")


def create_local_archive(
    installation: Installation, path: Path, database_url: str = ""
) -> Manifest:
    """Write an archive of this node to a file durably, and return its manifest.

    The cloud may be running or stopped, and its database may be at an older revision. The archive
    is encrypted with the node's recovery key. Give the file the suffix `.age` if it is inside the
    data directory, so that later archives omit it. `database_url` replaces an applied PostgreSQL
    URL whose host or password is outdated.

    Raises:
        Corrupt: The settings or the database are damaged.
        Unavailable: The PostgreSQL server is unreachable, or the disk is full.
        OSError: A file cannot be read or written.
    """
    with staged_archive(installation, database_url) as (staged, manifest):
        make_directory(path.parent)
        copy_durably(staged, path)
    return manifest


@contextlib.contextmanager
def staged_archive(
    installation: Installation, database_url: str = "", snapshot: Path | None = None
) -> Iterator[tuple[Path, Manifest]]:
    """Yield a new archive in a scratch directory, and its manifest.

    Other backups of this node wait until the block ends. `database_url` and the errors are
    those of `create_local_archive`. `snapshot` is a copy of the database that was made earlier.
    """
    config = installation.config()
    scratch = installation.data / "scratch" / "backup"
    with _backup_lock(installation):
        key = ensure_key(installation)
        shutil.rmtree(scratch, ignore_errors=True)  # Left by a killed backup.
        members = scratch / "members"
        make_directory(members)
        try:
            created_us = time.time_ns() // 1000
            # The files follow the database, so that they include every key that a row needs.
            url = database_url or config.database
            url = reachable_url(installation) if is_managed(url) else url
            database = _stage_database(installation, url, members / archive.DATABASE, snapshot)
            _stage_files(installation, config, members)
            files = archive.describe_files(members)
            manifest = Manifest(config.installation, config.node, created_us, database, files)
            archive.pack(members, manifest, key, scratch / "archive.age")
            yield scratch / "archive.age", manifest
        except (sqlite3.Error, pyrage.EncryptError) as error:  # Their errors for a full disk.
            raise Unavailable("NoArchive", f"cannot write to {scratch}: {error}") from None
        finally:
            shutil.rmtree(scratch, ignore_errors=True)


def copy_durably(source: Path, target: Path, mode: int = 0o600) -> None:
    """Copy a file, so that `target` is either unchanged or complete. Raises OSError."""
    temporary = target.with_name(f".{target.name}.tmp")
    temporary.unlink(missing_ok=True)
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        with os.fdopen(descriptor, "wb") as copy, source.open("rb") as original:
            shutil.copyfileobj(original, copy)
            copy.flush()
            os.fsync(descriptor)
        chown_to_owner(temporary)
        temporary.replace(target)
    finally:
        temporary.unlink(missing_ok=True)
    sync_directory(target.parent)


@contextlib.contextmanager
def _backup_lock(installation: Installation) -> Iterator[None]:
    path = backup_directory(installation) / "lock"
    make_directory(path.parent)
    with locked_file(path):
        yield


def _stage_database(
    installation: Installation, postgresql_url: str, target: Path, earlier: Path | None
) -> str:
    """Write a snapshot of the node's database, and return its `Manifest.database`."""
    engine, tables = "", []  # Another node may have the database, or the APIs have never started.
    if earlier is not None:
        engine = "postgresql" if postgresql_url else "sqlite"
        shutil.copyfile(earlier, target)
    elif postgresql_url:
        engine = "postgresql"
        asyncio.run(snapshot_postgresql(postgresql_url, target))
    elif installation.database_file.exists():
        engine = "sqlite"
        snapshot_sqlite(installation.database_file, target)
    if engine:
        with contextlib.closing(sqlite3.connect(target)) as snapshot:
            tables = table_names(snapshot)
    if is_database_lost(installation, tables):
        raise Corrupt(
            "NoDatabase",
            "the database is missing or empty: run `ringstack backup restore --database-only`",
        )
    return engine


def _stage_files(installation: Installation, config: Config, members: Path) -> None:
    data = installation.data
    devices = frozenset(
        installation.device_path(device.path) for device in local_devices(installation)
    )
    for path in selected_files(data, devices):
        # A daemon can delete a file at any time, such as an old ring epoch.
        with contextlib.suppress(FileNotFoundError):
            _stage_file(data, path, members / archive.DATA / path.relative_to(data))
    tls_files = {
        archive.CERTIFICATE: Path(config.certificate),
        archive.CERTIFICATE_KEY: Path(config.certificate_key),
    }
    for name, path in tls_files.items() if config.certificate else ():
        try:
            _stage_file(data, path, members / name)
        except OSError as error:  # A certificate can be issued again.
            log.warning("the backup omits %s: %s", path, error.strerror)


def _stage_file(data: Path, source: Path, target: Path) -> None:
    with _open_for_backup(data, source) as original:
        target.parent.mkdir(parents=True, exist_ok=True)
        with target.open("xb") as copy:
            shutil.copyfileobj(original, copy)
        target.chmod(stat.S_IMODE(os.fstat(original.fileno()).st_mode) | 0o600)


def _open_for_backup(data: Path, path: Path) -> BinaryIO:
    """Open a file, with the permissions of the data directory's owner if it is outside.

    The owner has the recovery key. A symbolic link must not make root archive files of other users.
    """
    file = path.open("rb")
    owner = data.stat()
    opened_path = Path(f"/proc/self/fd/{file.fileno()}").readlink()
    if os.geteuid() or not owner.st_uid or opened_path.is_relative_to(data.resolve()):
        return file
    file.close()
    root_group, root_groups = os.getegid(), os.getgroups()
    groups = [owner.st_gid]
    with contextlib.suppress(KeyError):  # The user has no entry in the user database.
        groups = os.getgrouplist(pwd.getpwuid(owner.st_uid).pw_name, owner.st_gid)
    try:
        os.setgroups(groups)
        os.setegid(owner.st_gid)
        os.seteuid(owner.st_uid)
        return path.open("rb")
    finally:
        os.seteuid(0)
        os.setegid(root_group)
        os.setgroups(root_groups)
