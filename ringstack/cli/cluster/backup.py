"""The `ringstack backup` commands."""

from __future__ import annotations

import asyncio
import json
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TextIO

import click

from core.backup_status import REPOSITORY, STORE, configured_kinds
from core.errors import Conflict, NotFound, RingstackError, describe
from core.installation import Installation
from core.outside_effects import OutsideEffects
from core.runtime.malloc_tuning import tune_for_bulk_copy
from ringstack.cli.cloud.up import command_line_for
from ringstack.cli.cluster import backup_repository
from ringstack.cli.cluster.backup_options import given_key, key_file_option, notice
from ringstack.cli.options import Command, data_option, json_option
from ringstack.machine.desired_config import check_database_url
from ringstack.noded import key_rotation
from ringstack.noded.backup import archive, recovery_key
from ringstack.noded.backup.archive import Manifest
from ringstack.noded.backup.contents import is_primary
from ringstack.noded.backup.create import copy_durably
from ringstack.noded.backup.destinations import archive_names, open_destination
from ringstack.noded.backup.job import back_up, back_up_to_file
from ringstack.noded.backup.repository_job import DataBackup, open_repository
from ringstack.noded.backup.retention import NAME, archive_name
from ringstack.noded.backup.snapshot import check_integrity
from ringstack.noded.cluster_state.checkout import has_controllers
from ringstack.noded.database_cluster.record import is_managed
from ringstack.settings.desired import DesiredSettings
from store.backup.repository import BACKUP

OUTPUT_FILE = click.Path(dir_okay=False, path_type=Path)


def devices_option(command: Command) -> Command:
    """Add `--devices`, which selects the devices of a stopped cloud."""
    return click.option(
        "--devices",
        multiple=True,
        metavar="DIR",
        type=click.Path(exists=True, file_okay=False, path_type=Path),
        help="Read archives from this device, or from the devices in DIR. May be repeated.",
    )(command)


@click.group(commands=backup_repository.COMMANDS)
def backup() -> None:
    """Back up and restore the cloud.

    An archive holds the database, the keys and the settings: see docs/operations/backup.md. A
    backup in the repository also holds all data: see docs/operations/disaster-recovery.md.
    """
    tune_for_bulk_copy()


@backup.command()
@data_option
@click.option("--output", type=OUTPUT_FILE, help="Write the archive only to this new file.")
@click.option("--new-repository", is_flag=True, help="Start again in an emptied repository.")
def create(data: Path, output: Path | None, *, new_repository: bool) -> None:
    """Store an archive at every destination, and back up all data to the repository.

    An interrupted backup continues when the command is repeated.
    With --output, the cloud may be stopped.
    """
    installation = Installation(data)
    on_primary = is_primary(installation)
    if output is None and not (on_primary and installation.supervisor_pid()):
        reason = "the cloud is not running" if on_primary else "this is not the primary node"
        if not on_primary and has_controllers(installation):
            reason = "this is not a controller node"
        raise Conflict("NoDestination", f"{reason}: pass --output FILE to back up this node")
    if output is not None:
        _check_new_file(output)
    notice("creating the archive")
    is_complete = True
    if output is None:
        OutsideEffects.of(installation, installation.config()).check("the creation of backups")
        is_complete = back_up(installation, click.echo)
        if installation.config().backup.repository:
            is_complete &= DataBackup(installation, click.echo, notice).run(is_new=new_repository)
        elif DesiredSettings(installation).value("backup.repository"):
            notice("No data was backed up: restart the cloud to apply backup.repository.")
            is_complete = False
        else:
            notice(
                "The archive holds no objects or volumes. To back them up, set backup.repository."
            )
    else:
        copy = back_up_to_file(installation, output.absolute())
        click.echo(f"wrote {output} ({copy.size_bytes:,} bytes)")
    if not recovery_key.was_shown(installation):
        command = command_line_for(installation)("backup key")
        notice(f"A restore needs the recovery key: run `{command}`, and keep the key elsewhere.")
    sys.exit(not is_complete)


@backup.command("key")
@data_option
@click.option("--rotate", is_flag=True, help="Replace the key first.")
def show_key(data: Path, *, rotate: bool) -> None:
    """Print the recovery key, without which no archive can be restored."""
    installation = Installation(data)
    installation.config()
    is_shared = has_controllers(installation) and is_primary(installation)
    if has_controllers(installation) and not is_shared:
        notice("This key is only for this node's archives. Controller nodes share another key.")
    if rotate:
        retired = key_rotation.rotate_recovery_key(installation, is_shared=is_shared)
        notice(f"Existing archives still need the previous key, which is now in {retired}.")
        if installation.config().backup.repository:
            notice("So do the backups in the repository. The next backup sends all data again.")
    click.echo(recovery_key.ensure_key(installation))
    recovery_key.mark_shown(installation)
    notice(
        "Keep this recovery key outside this cloud, for example in a password manager.\n"
        "No backup can be restored without it. With an archive, it reveals all keys of the cloud."
    )


@backup.command("list")
@data_option
@devices_option
@json_option
def list_archives(data: Path, devices: tuple[Path, ...], *, as_json: bool) -> None:
    """List the backups in the repository, and the archives at all destinations."""
    installation = Installation(data)
    names, errors = _locate(installation, devices)
    if installation.exists and installation.config().backup.repository and not devices:
        try:
            names[REPOSITORY] = asyncio.run(open_repository(installation).backups())
        except RingstackError as error:
            notice(f"{REPOSITORY}: cannot list the backups: {error.message}")
            errors.append(REPOSITORY)
    rows = [
        {"name": name, "destinations": [kind for kind in names if name in names[kind]]}
        for name in sorted({name for listed in names.values() for name in listed})
    ]
    if as_json:
        click.echo(json.dumps(rows, indent=2))
    else:
        lines = [f"{row['name']}  {', '.join(row['destinations'])}" for row in rows]
        click.echo("\n".join(lines) or "no archives")
    sys.exit(bool(errors))


@backup.command()
@data_option
@devices_option
@click.argument("name", required=False)
@click.option("--output", type=OUTPUT_FILE, required=True, help="The new file.")
def download(data: Path, devices: tuple[Path, ...], name: str | None, output: Path) -> None:
    """Copy the archive NAME, or the newest archive, to a file. Works on every node."""
    _check_new_file(output)
    with tempfile.TemporaryDirectory(prefix="backup-") as scratch:
        path = _fetch(Installation(data), devices, name, Path(scratch))
        copy_durably(path, output.absolute())
    click.echo(f"wrote {path.name} to {output}")


@backup.command()
@data_option
@devices_option
@key_file_option
@click.argument("source", metavar="[NAME]", required=False)
@click.option(
    "--sample", type=click.IntRange(0, 100), metavar="PERCENT", help="Read only a part of the data."
)
def verify(
    data: Path,
    devices: tuple[Path, ...],
    key_file: TextIO | None,
    source: str | None,
    sample: int | None,
) -> None:
    """Read a backup or an archive, and check that it is intact.

    NAME is an archive file or a name from `ringstack backup list`. It defaults to the newest backup
    in the repository, or without a repository to the newest archive.
    Pass --key-file to test your own copy of the recovery key.
    """
    installation = Installation(data)
    key = given_key(installation, key_file)
    has_repository = installation.exists and installation.config().backup.repository
    if BACKUP.fullmatch(source) if source else has_repository and not devices:
        backup_repository.verify_backup(
            installation, source, key, 100 if sample is None else sample
        )
        return
    if sample is not None:
        raise click.UsageError("--sample applies only to a backup in the repository")
    with tempfile.TemporaryDirectory(prefix="backup-") as scratch:
        _, manifest = _open_archive(installation, devices, source, key, Path(scratch))
    click.echo(f"the archive is intact: {_summary(manifest)}")


@backup.command()
@data_option
@devices_option
@key_file_option
@click.argument("source", metavar="[ARCHIVE]", required=False)
@click.option(
    "--database",
    "database_url",
    default="",
    metavar="URL",
    help="Use this PostgreSQL database instead of the archived URL.",
)
@click.option(
    "--sqlite-on",
    default="",
    metavar="NODE",
    help="Controllers are lost: end high availability, with NODE as the primary node.",
)
@click.option("--keep-database", is_flag=True, help="PostgreSQL is intact: restore only the files.")
@click.option("--database-only", is_flag=True, help="The files are intact: restore the database.")
@click.option("--allow-missing-devices", is_flag=True, help="Restore although devices are lost.")
def restore(
    data: Path,
    devices: tuple[Path, ...],
    key_file: TextIO | None,
    source: str | None,
    database_url: str,
    sqlite_on: str,
    **flags: bool,
) -> None:
    """Restore the data directory of a stopped cloud. The devices are not changed.

    ARCHIVE is a file or a name from `ringstack backup list`. It defaults to the newest archive on
    the devices. Without --key-file, the command prompts for the recovery key.

    In a highly available cloud, --database-only runs on a controller while all nodes are running.
    """
    from ringstack.backup.restore import Restore, RestoreOptions, check_target

    installation = Installation(data)
    if source and BACKUP.fullmatch(source):
        raise click.UsageError(
            f"{source} is in the repository: use `ringstack backup restore-cloud`"
        )
    if flags["database_only"] and sum(flags.values()) > 1:
        raise click.UsageError("--database-only keeps the files and the devices as they are")
    if sqlite_on and (database_url or flags["keep_database"]):
        raise click.UsageError("--sqlite-on replaces the PostgreSQL database")
    if database_url:
        check_database_url(database_url)
    options = RestoreOptions(_find_devices(devices), database_url, sqlite_on, **flags)
    check_target(installation, options)
    key = given_key(installation, key_file)
    with tempfile.TemporaryDirectory(prefix="backup-") as scratch:
        members, manifest = _open_archive(installation, devices, source, key, Path(scratch))
        notice(f"restoring {_summary(manifest)}")
        restoring = Restore(installation, members, manifest, options, click.echo)
        restoring.run()
    click.echo(f"restored {installation.data}")
    if restoring.restores_database:
        click.echo(
            "Users, passwords and access keys are as at the backup: repeat later revocations.\n"
            "Newer volumes and images stay on the devices, and the next start lists them."
        )
    command = command_line_for(installation)
    if installation.supervisor_pid():
        click.echo(f"The APIs start within seconds. Then run `{command('check cloud')}`.")
        return
    click.echo(f"To start the cloud, run `{command('up')}`.")
    if is_managed(installation.config().database):
        click.echo(
            "The database was not restored. If all controllers have lost it, start them, and run "
            f"`{command('backup restore --database-only')}`."
        )


@backup.command("adopt-volume")
@data_option
@click.argument("volume_id", metavar="ID")
def adopt_volume(data: Path, volume_id: str) -> None:
    """Recover a volume that `ringstack check cloud` reports as orphaned after a restore."""
    from ringstack.backup.adopt import register_unmanaged

    installation = Installation(data)
    config = installation.config()
    if config.identity or installation.supervisor_pid() is None:
        raise Conflict("NotRunning", "run this command on the primary node of the running cloud")
    asyncio.run(register_unmanaged(installation, volume_id))
    notice("To give the volume to a project, run this command as an administrator there:")
    click.echo(
        f"openstack volume create --host {config.node} --remote-source source-name={volume_id} NAME"
    )


@backup.command("export-image")
@data_option
@click.argument("volume_id", metavar="ID")
@click.option("--output", type=OUTPUT_FILE, required=True, help="The new file.")
def export_image(data: Path, volume_id: str, output: Path) -> None:
    """Save an image that `ringstack check cloud` reports as orphaned after a restore."""
    from ringstack.backup.adopt import open_volumes, write_image

    async def export() -> None:
        async with open_volumes(installation) as volumes:
            await write_image(volumes, volume_id, output)

    installation = Installation(data)
    if installation.supervisor_pid() is None:
        raise Conflict("NotRunning", "the cloud is not running; start it with `ringstack up`")
    _check_new_file(output)
    asyncio.run(export())
    click.echo(f"wrote {output}: upload it with `openstack image create --file`")


def _check_new_file(path: Path) -> None:
    if path.exists():
        raise Conflict("FileExists", f"{path} already exists: choose another name")
    if not path.absolute().parent.is_dir():
        raise NotFound("NoDirectory", f"{path.parent} does not exist: create or mount it")


def _summary(manifest: Manifest) -> str:
    created = datetime.fromtimestamp(manifest.created_us // 1_000_000, UTC)
    return (
        f"node {manifest.node} of cloud {manifest.installation} at {created:%Y-%m-%d %H:%M:%S} UTC "
        f"({len(manifest.files)} files, database: {manifest.database or 'none'})"
    )


def _open_archive(
    installation: Installation, devices: Sequence[Path], source: str | None, key: str, scratch: Path
) -> tuple[Path, Manifest]:
    """Extract and verify a file or a stored archive; return its directory and its manifest."""
    is_file = source is not None and (Path(source).exists() or not NAME.fullmatch(source))
    path = Path(str(source)) if is_file else _fetch(installation, devices, source, scratch)
    members = scratch / "members"
    members.mkdir()
    manifest = archive.extract(path, key, members)
    if not is_file and path.name != archive_name(manifest.installation, manifest.created_us):
        raise Conflict(
            "RenamedArchive",
            f"{path.name} is a renamed archive of {_summary(manifest)}: name another archive",
        )
    if manifest.database:
        check_integrity(members / archive.DATABASE)
    return members, manifest


def _find_devices(directories: Sequence[Path]) -> list[Path]:
    from ringstack.backup.device_archives import find_devices

    return find_devices(directories)


def _offline_devices(installation: Installation, directories: Sequence[Path]) -> list[Path]:
    """Return the devices to read directly, or [] to use the running cloud's object store."""
    from ringstack.noded.device_cluster_record import device_paths

    if not directories and installation.exists:
        return [] if installation.supervisor_pid() else device_paths(installation)
    return _find_devices(directories or [installation.devices])


def _locate(
    installation: Installation, directories: Sequence[Path]
) -> tuple[dict[str, list[str]], list[str]]:
    """Return the archive names by destination, and the destinations that failed."""
    from ringstack.backup.device_archives import open_archives

    async def list_destination(kind: str) -> list[str]:
        async with open_destination(installation, kind) as destination:
            return await archive_names(destination, installation.config().installation)

    names, failed = {}, []
    if devices := _offline_devices(installation, directories):
        notice(f"reading {len(devices)} devices")
        with open_archives(devices) as on_devices:
            names[STORE] = list(on_devices.archives)
    if installation.exists and not directories:
        for kind in (kind for kind in configured_kinds(installation.config()) if kind not in names):
            try:
                names[kind] = asyncio.run(list_destination(kind))
            except (RingstackError, OSError) as error:
                notice(f"{kind}: cannot list the archives: {describe(error)}")
                failed.append(kind)
    return names, failed


def _fetch(
    installation: Installation, directories: Sequence[Path], name: str | None, scratch: Path
) -> Path:
    """Download an archive, by default the newest, to a file with its name in `scratch`."""
    from ringstack.backup.device_archives import open_archives

    async def download_from(kind: str, path: Path) -> None:
        async with open_destination(installation, kind) as destination:
            await destination.get(path.name, path)

    if devices := _offline_devices(installation, directories):
        notice(f"reading {len(devices)} devices; after a crash, their whole logs may be read")
        with open_archives(devices) as on_devices:
            if (selected := name or max(on_devices.archives, default="")) in on_devices.archives:
                asyncio.run(on_devices.download(selected, scratch / selected))
                return scratch / selected
    names = _locate(installation, ())[0] if installation.exists and not directories else {}
    for kind, listed in names.items():
        if (selected := name or max(listed, default="")) in listed:
            asyncio.run(download_from(kind, scratch / selected))
            return scratch / selected
    raise NotFound(
        "NoArchive",
        f"there is no {name or 'archive'} in this cloud: see `ringstack backup list`, add more "
        "--devices, or use an archive file",
    )
