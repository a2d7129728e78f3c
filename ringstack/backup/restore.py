"""Restore of a data directory, or only of its database, from an archive.

The archive is extracted, checked and adjusted in a temporary directory, so an error changes
nothing. A marker file then lists the files to be written, and `config.json` is written last. An
interrupted restore therefore leaves no cloud that could start, and can be repeated.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import shutil
import stat
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import msgspec

from core.auth import keyring
from core.auth.token import KEY_BYTES
from core.backup_status import UNCHECKED_RESTORE, backup_directory
from core.decoding import DECODE_ERRORS
from core.errors import Conflict, Refused
from core.installation import CONFIG, RESTORING, Installation
from core.real import RealEnv, make_directory, sync_directory, write_durably
from ring.store import local_devices
from ringstack.backup import preconditions, without_ha
from ringstack.database_snapshot import cancel_operations, has_tables, import_snapshot
from ringstack.fsck.offline import lock_device
from ringstack.noded import device_cluster_record
from ringstack.noded.backup import archive
from ringstack.noded.backup.archive import Manifest
from ringstack.noded.backup.contents import is_primary, selected_files
from ringstack.noded.backup.create import copy_durably
from ringstack.noded.backup.recovery_key import mark_shown
from ringstack.noded.cluster_state.checkout import has_controllers
from ringstack.noded.database_cluster.record import is_managed
from ringstack.noded.primary import membership_of
from ringstack.settings.file import SettingsFile
from store.connect import ring_of

Report = Callable[[str], None]

ROTATIONS_MAX = 100_000  # More token key rotations than can follow a backup.


@dataclass(frozen=True)
class RestoreOptions:
    """The options of `ringstack backup restore`.

    Attributes:
        devices: The devices from which the archive was read, if any.
        database_url: A PostgreSQL database that replaces the one in the archived settings.
        sqlite_on: The node that becomes the primary node of a cloud that leaves high availability.
    """

    devices: Sequence[Path] = ()
    database_url: str = ""
    sqlite_on: str = ""
    keep_database: bool = False
    database_only: bool = False
    allow_missing_devices: bool = False


class _Marker(msgspec.Struct, frozen=True):
    """The contents of the `RESTORING` file.

    `import_id` identifies the snapshot and the PostgreSQL database, which was empty at the time.
    """

    files: tuple[str, ...] = ()
    import_id: str = ""


class _StagedInstallation(Installation):
    """An extracted data directory, whose devices are those of the directory to be restored."""

    def __init__(self, data: Path, target: Installation) -> None:
        super().__init__(data)
        self._target = target

    def device_path(self, ring_path: str) -> Path:
        return self._target.device_path(ring_path)


def check_target(target: Installation, options: RestoreOptions) -> None:
    """Raise Refused if the cloud is running, or if it exists and would be overwritten."""
    if options.database_only and not options.sqlite_on and is_managed(target.config().database):
        if target.supervisor_pid() is None:
            raise Conflict(
                "NotRunning",
                "the nodes of a highly available cloud create the new database cluster: start all "
                "controllers with `ringstack up`, and repeat the command",
            )
        return
    preconditions.check_stopped(target)
    if options.database_only:
        target.config()
    elif target.exists:
        raise Conflict(
            "CloudExists",
            f"{target.data} already holds a cloud. To restore only its database, pass "
            "--database-only. Otherwise, move everything except the devices to another directory",
        )


class Restore:
    """One restore of the archive that was extracted to `members`."""

    def __init__(
        self,
        target: Installation,
        members: Path,
        manifest: Manifest,
        options: RestoreOptions,
        report: Report,
    ) -> None:
        self._target = target
        self._members = members
        self._manifest = manifest
        self._options = options
        self._report = report
        self._staged = _StagedInstallation(members / archive.DATA, target)
        self._snapshot = members / archive.DATABASE
        # A managed database can be restored only when all controllers have their files again.
        self._is_managed = is_managed(self._staged.config().database)
        is_deferred = self._is_managed and not (options.database_only or options.sqlite_on)
        self.restores_database = bool(manifest.database) and not (
            options.keep_database or is_deferred
        )

    def run(self) -> None:
        """Check all preconditions, and then restore.

        Raises:
            RingstackError: A precondition is not met, or PostgreSQL has failed.
            OSError: A file cannot be written.
        """
        options = self._options
        if (options.database_url or options.keep_database) and not self._staged.config().database:
            raise Refused(
                "NotPostgresql",
                "the archived cloud uses SQLite: omit --database and --keep-database",
            )
        config = (self._target if options.database_only else self._staged).config()
        if options.database_url and is_managed(config.database):
            raise Refused(
                "Managed", "`ringstack ha` manages this cloud's database: omit --database"
            )
        cancelled = cancel_operations(self._snapshot) if self.restores_database else []
        if options.database_only:
            self._restore_database()
        else:
            self._restore_directory()
            if options.sqlite_on:
                self._restore_database()
        for operation in cancelled:
            self._report(f"cancelled an operation that was in progress at the backup: {operation}")

    def _restore_database(self) -> None:
        target, config = self._target, self._target.config()
        if config.installation != self._manifest.installation:
            raise Conflict(
                "OtherCloud",
                f"the archive belongs to cloud {self._manifest.installation}, but {target.data} "
                f"holds cloud {config.installation}: use an archive of that cloud",
            )
        if not self._manifest.database or not (is_primary(target) or self._options.sqlite_on):
            raise Refused(
                "NoDatabase", "restore the database on the primary node, from that node's archive"
            )
        if self._options.sqlite_on:
            self._leave_high_availability(self._options.sqlite_on)
            return
        if has_controllers(target) and not has_controllers(self._staged):
            raise _older_than_high_availability()
        if is_managed(config.database):
            from ringstack.backup.managed_database import ManagedRestore

            restore = ManagedRestore(target, self._report)
            asyncio.run(restore.run(self._snapshot, lambda: self._prepare_first_start(target)))
            return
        preconditions.check_nodes_stopped(target, all_nodes=True)
        url = self._options.database_url or config.database
        if url and asyncio.run(has_tables(url)):
            raise _database_not_empty()
        with contextlib.ExitStack() as locks:
            for path in preconditions.partition_devices(target)[0]:
                locks.enter_context(lock_device(path))
            if url != config.database:
                _change_settings(target, {"database": url})
            self._prepare_first_start(target)
            if url:
                self._import(url)
            else:
                self._replace_sqlite(target.database_file)

    def _leave_high_availability(self, primary: str) -> None:
        target, config = self._target, self._target.config()
        without_ha.check_primary(target, self._staged, primary)
        preconditions.check_nodes_stopped(target, all_nodes=True)
        if config.node == primary:
            if self._manifest.database == "postgresql":
                self._report("converting the database to SQLite")
                converted = self._members / "converted.sqlite"
                without_ha.convert_snapshot(self._snapshot, converted)
                self._snapshot = converted
            self._prepare_first_start(target)
            self._replace_sqlite(target.database_file)
        without_ha.leave_controllers(target, self._staged, primary)
        identity = without_ha.primary_identity_url(
            config, self._staged.config(), membership_of(target), primary
        )
        _change_settings(target, {"database": "", "identity": identity})
        self._report(f"high availability is off, and {primary} is the primary node")

    def _replace_sqlite(self, path: Path) -> None:
        """Replace the database file. After a failed copy, the previous database is still whole."""
        previous_path = path.with_name(f"{path.name}.replaced-{time.time_ns() // 10**9}")
        restored = path.with_name(f"{path.name}.restored")
        copy_durably(self._snapshot, restored)
        for ending in ("", "-wal"):
            if Path(f"{path}{ending}").exists():
                copy_durably(Path(f"{path}{ending}"), Path(f"{previous_path}{ending}"))
        # SQLite would apply the old write-ahead log to the restored file. Without the database
        # file, the APIs do not start, so that file is removed first.
        for ending in ("", "-wal", "-shm"):
            Path(f"{path}{ending}").unlink(missing_ok=True)
        restored.replace(path)
        sync_directory(path.parent)
        self._report(f"any previous database was kept as {previous_path}")

    def _restore_directory(self) -> None:
        staged, previous = self._staged, self._read_marker()
        had_controllers = has_controllers(staged)
        devices = self._check_devices()
        if self._options.sqlite_on:
            without_ha.check_primary(staged, staged, self._options.sqlite_on)
        elif has_controllers(staged) and not had_controllers:
            raise _older_than_high_availability()
        elif had_controllers and not has_controllers(staged):
            text = "the cloud has left high availability since the archive: pass --sqlite-on"
            raise Refused("OlderThanCluster", f"{text} {membership_of(staged).keeper}")
        with contextlib.ExitStack() as locks:
            for path in devices:
                locks.enter_context(lock_device(path))
            self._adjust_settings()
            preconditions.check_nodes_stopped(staged, all_nodes=self.restores_database)
            import_id, needs_import = self._check_postgresql(previous)
            mark_shown(staged)
            self._prepare_first_start(staged, replace_keys=not self._is_managed)
            if self._manifest.database == "sqlite" and not self._options.sqlite_on:
                self._snapshot.replace(staged.database_file)
            paths = (path for path in staged.data.rglob("*") if path.is_file())
            files = sorted(str(path.relative_to(staged.data)) for path in paths)
            self._check_no_leftovers(files, previous)
            self._begin(_Marker(tuple(files), import_id), previous, devices)
            if needs_import:
                self._import(staged.config().database)
            self._report(f"writing {len(files)} files to {self._target.data}")
            for name in sorted(files, key=lambda name: name == CONFIG):
                source, path = staged.data / name, self._target.data / name
                make_directory(path.parent)
                copy_durably(source, path, stat.S_IMODE(source.stat().st_mode))
            (self._target.data / RESTORING).unlink()

    def _check_devices(self) -> list[Path]:
        """Adopt the newer cluster state on the node's devices, and return those devices."""
        staged, installation_id = self._staged, self._manifest.installation
        present, _ = preconditions.partition_devices(staged)
        preconditions.check_devices_belong([*self._options.devices, *present], installation_id)
        try:
            device_cluster_record.adopt_newer(staged)
        except Refused as error:
            renamed = device_cluster_record.device_in_newer_ring(staged)
            if error.code == "OlderThanCluster":
                text = "the archive is older than the cluster and lacks its CA: use a newer archive"
                raise Refused(error.code, text) from None
            if error.code != "OlderThanName" or renamed is None:
                raise
            self._report(device_cluster_record.outdated_directory_message(self._target, renamed))
        present, missing = preconditions.partition_devices(staged)
        preconditions.check_devices_belong(present, installation_id)
        if missing and not present and len(ring_of(staged).devices) == len(missing):
            self._report("if no device returns, use `ringstack backup restore-cloud` instead")
        if missing and not self._options.allow_missing_devices:
            raise preconditions.missing_devices_error(missing)
        for device in local_devices(staged):
            if (path := staged.device_path(device.path)) in missing:
                # The archive has no usage marker for a newer device. Without the marker, the
                # device would return empty and vote, see `objectd.main.check_identity`.
                make_directory(staged.known)
                (staged.known / f"device-{device.id}").touch(0o600)
                self._report(f"the device {path} is missing: use `ringstack ring replace`")
        return present

    def _adjust_settings(self) -> None:
        """Apply `--database`, and use the archived TLS files if the original files are missing."""
        staged, config = self._staged, self._staged.config()
        changes = {"database": self._options.database_url} if self._options.database_url else {}
        tls_files = (config.certificate, config.certificate_key) if config.certificate else ()
        archived = [self._members / name for name in (archive.CERTIFICATE, archive.CERTIFICATE_KEY)]
        if not all(map(os.path.exists, tls_files)) and all(path.exists() for path in archived):
            # A restore writes nothing outside the data directory.
            changes |= {"certificate": "tls/restored.crt", "certificate_key": "tls/restored.key"}
            make_directory(staged.data / "tls")
            for path, setting in zip(archived, ("certificate", "certificate_key"), strict=True):
                shutil.copy(path, staged.data / changes[setting])
            self._report(
                f"{config.certificate} is missing: the cloud uses tls/restored.crt instead"
            )
        if staged.settings_file.exists():  # The original may have belonged to root and a group.
            staged.settings_file.chmod(0o600)
        if changes:
            _change_settings(staged, changes)

    def _check_postgresql(self, previous: _Marker) -> tuple[str, bool]:
        """Return the marker's `import_id`, and whether the snapshot still has to be imported."""
        url = self._staged.config().database
        if not url or self._is_managed or self._options.sqlite_on:
            return "", False
        is_empty = not asyncio.run(has_tables(url))
        if self._options.keep_database:
            if is_empty:
                raise Conflict("EmptyDatabase", "the database is empty: omit --keep-database")
            return "", False
        snapshot_digest = self._manifest.files[archive.DATABASE].sha256
        import_id = hashlib.sha256(f"{snapshot_digest}{url}".encode()).hexdigest()
        # The import is one transaction, so an interrupted restore left all of it or nothing.
        if not is_empty and import_id != previous.import_id:
            raise _database_not_empty()
        return import_id, is_empty

    def _import(self, url: str) -> None:
        self._report("importing the database into PostgreSQL")
        asyncio.run(import_snapshot(self._snapshot, url))

    def _prepare_first_start(
        self, installation: Installation, *, replace_keys: bool = True
    ) -> None:
        """Request a consistency check, and with `replace_keys` invalidate all tokens.

        A token that was revoked after the backup would otherwise be valid again.
        """
        if not is_primary(installation):
            return  # The primary node distributes the token keys.
        make_directory(backup_directory(installation))
        write_durably(backup_directory(installation) / UNCHECKED_RESTORE, b"")
        if not replace_keys:
            return
        with keyring.locked(installation.keys):
            env, number = RealEnv(), 1
            if has_controllers(installation):  # The keyring with the highest number wins.
                number = max(keyring.key_paths(installation.keys), default=0) + ROTATIONS_MAX
            keyring.replace(
                installation.keys, {n: env.random_bytes(KEY_BYTES) for n in (0, number)}
            )

    def _read_marker(self) -> _Marker:
        try:
            return msgspec.json.decode((self._target.data / RESTORING).read_bytes(), type=_Marker)
        except (FileNotFoundError, *DECODE_ERRORS):
            return _Marker()

    def _existing_files(self) -> dict[str, Path]:
        data = self._target.data
        paths = (*selected_files(data), *data.glob("cloud.db"), *data.glob("cloud.db-wal"))
        return {str(path.relative_to(data)): path for path in paths}

    def _check_no_leftovers(self, files: Sequence[str], previous: _Marker) -> None:
        """Raise Conflict if the restore would replace, or mix with, files that it did not write."""
        restored = {name.partition("/")[0] for name in files} | {"cloud.db", "cloud.db-wal"}
        existing = self._existing_files().keys() - previous.files
        if leftovers := sorted(restored & {name.partition("/")[0] for name in existing}):
            raise Conflict(
                "Leftovers",
                f"{self._target.data} still contains {', '.join(leftovers)}: move these to another "
                "directory, and keep them, because they may be newer than the archive",
            )

    def _begin(self, marker: _Marker, previous: _Marker, devices: Sequence[Path]) -> None:
        """Create the data directory, delete the files of an interrupted restore, and mark it."""
        data = self._target.data
        if not data.exists():
            make_directory(data)
            if not os.geteuid() and devices:  # The owner of the devices runs the cloud.
                os.chown(data, devices[0].stat().st_uid, devices[0].stat().st_gid)
        data.chmod(0o700)
        for name, path in self._existing_files().items():
            if name in previous.files:
                path.unlink()
        write_durably(data / RESTORING, msgspec.json.encode(marker))


def _change_settings(installation: Installation, changes: Mapping[str, str]) -> None:
    """Change applied settings, and their keys in the file that the next start would apply."""
    file = SettingsFile(installation.settings_file)
    if file.exists:
        file.update({key: changes[key] for key in changes if key in file.values})
        file.save()
    # Every other key keeps its value, including the data format.
    path = installation.data / CONFIG
    document = msgspec.json.decode(path.read_bytes()) | changes
    write_durably(path, msgspec.json.format(msgspec.json.encode(document)))


def _database_not_empty() -> Conflict:
    return Conflict(
        "DatabaseNotEmpty",
        "the PostgreSQL database is not empty. If it is intact, pass --keep-database to restore "
        "only the files. Otherwise, create an empty database and select it with --database",
    )


def _older_than_high_availability() -> Refused:
    return Refused(
        "OlderThanCluster",
        "the archive is from before `ringstack ha enable`: use a newer archive, or pass "
        "--sqlite-on NODE to restore the cloud without high availability",
    )
