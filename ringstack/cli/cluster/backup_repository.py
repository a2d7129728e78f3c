"""The `ringstack backup` commands that use the repository."""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, TextIO
from urllib.parse import quote

import click
import msgspec
import uvloop

from core.auth.service_token import MACHINE_ID, on_behalf
from core.aws.principal import ACCOUNT_PREFIX
from core.backup_status import REPOSITORY, backup_directory, record_result
from core.errors import Conflict, Corrupt, NotFound, Refused, RingstackError
from core.installation import Installation
from core.real import RealEnv, make_directory
from core.settings.backup import LOADING, UNCONFIRMED, BackupSettings
from ringstack.apid.operate.backup_checks import coverage, recovery_advice
from ringstack.backup.stored_backup import StoredBackup, import_archive, open_backup, reading_packs
from ringstack.cli.cloud import up
from ringstack.cli.cloud.apply_settings import new_node_config, resolve, save_file
from ringstack.cli.cloud.shared_settings import save_and_publish
from ringstack.cli.cluster.backup_options import given_key, key_file_option, notice
from ringstack.cli.options import Command, data_option
from ringstack.machine.certificate import refresh_self_signed_certificate
from ringstack.machine.desired_config import initial_devices
from ringstack.noded.backup import repository_job
from ringstack.noded.backup.contents import is_primary
from ringstack.noded.backup.repository_job import occasionally, open_packs, open_repository
from ringstack.noded.backup.targets import open_target
from ringstack.settings.desired import DesiredSettings
from store.backup.needed import verify
from store.backup.repository import Repository
from store.connect import connect
from store.record import ObjectName

IN_PROJECT = "(:project = '' OR project_id = :project)"
backup_option = click.option(
    "--backup", "name", metavar="NAME", help="[default: the newest backup]"
)


def item_options(command: Command) -> Command:
    """Add the arguments and options of the commands that restore one resource."""
    for add in (
        click.argument("new_name"),
        click.argument("source"),
        click.option("--to-project", default="", metavar="ID", help="[default: the same project]"),
        click.option("--project", default="", help="The name or ID of the project of SOURCE."),
        backup_option,
    ):
        command = add(command)
    return data_option(key_file_option(command))


def _require_primary(installation: Installation) -> None:
    if not is_primary(installation):
        raise Conflict("NotPrimary", "run this command on the primary node or on a controller")
    if installation.config().backup.recovery == LOADING:
        advice = recovery_advice(installation.config(), up.command_line_for(installation))
        raise Conflict("Restoring", advice)
    if installation.supervisor_pid() is None:
        raise Conflict("NotRunning", "the cloud is not running; start it with `ringstack up`")


def _check_undamaged(backup: StoredBackup) -> None:
    if backup.damage_count:
        text = "everything else was restored, and another backup may have intact copies"
        raise Corrupt(
            "DamagedBackup", f"{backup.damage_count} entries are listed as damaged: {text}"
        )


def _report_gaps(backup: StoredBackup) -> None:
    for range_id, key in backup.reader.manifest.unreadable:
        backup.on_gap(range_id, key)


def verify_backup(installation: Installation, name: str | None, key: str, percent: int) -> None:
    """Check a backup and read `percent` of its packs. Raise Corrupt if it is damaged."""

    async def run() -> None:
        progress = occasionally(notice)
        with reading_packs(installation, key) as packs:
            async with open_backup(packs, name, key, click.echo, progress) as backup:
                _report_gaps(backup)
                read, total = await verify(backup.reader, percent / 100, progress, backup.on_damage)
            for file in sorted(packs.damaged):
                click.echo(f"damaged or missing file: {packs.directory}{file}")
            if not (packs.damaged or backup.damage_count):
                result = "is intact" if read == total else "is complete, and the sample is intact"
                click.echo(f"backup {backup.name} {result} ({read:,} of {total:,} packs were read)")
                click.echo(f"It holds {coverage(backup.reader.manifest.excluded)}.")
                return
            text = (
                f"backup {backup.name} has damaged packs, and lacks {backup.damage_count} entries"
            )
            if not installation.config().backup.recovery:
                record_result(installation, {}, {REPOSITORY: text})
                await packs.retire(p for p in packs.select("1") if packs.damaged & {*p.files})
            raise Corrupt("DamagedBackup", f"{text}. The next backup sends their data again")

    uvloop.run(run())


@click.command()
@data_option
@click.option("--forget", multiple=True, metavar="NAME", help="Also delete this backup.")
@click.option("--dry-run", is_flag=True, help="Only list the backups that would be deleted.")
def prune(data: Path, forget: tuple[str, ...], *, dry_run: bool) -> None:
    """Delete expired backups from the repository, and the data that only they need."""

    async def run() -> None:
        names = {await open_repository(installation).select(name) for name in forget}
        names.update(await repository_job.expired_backups(installation))
        if dry_run:
            click.echo("\n".join(sorted(names)) or "no backup has expired")
        else:
            click.echo(await repository_job.prune_repository(installation, sorted(names), notice))

    _require_primary(installation := Installation(data))
    uvloop.run(run())


# -- Restoring the whole cloud --------------------------------------------------------------------


def _set_recovery(installation: Installation, state: str) -> None:
    """Change `backup.recovery` on all nodes, without applying any other pending setting."""
    desired, config = resolve(installation, {}), installation.config()
    desired.assign({"backup.recovery": None})
    settings = msgspec.structs.replace(config.backup, recovery=state)
    config = msgspec.structs.replace(config, backup=settings)
    if desired.shared is None:
        desired.file.save()
        installation.write_config(config)
    else:
        save_and_publish(desired, config)


def _open_source(desired: DesiredSettings, archive: Path | None, key: str) -> Repository:
    settings = desired.tables()["backup"]
    assert isinstance(settings, BackupSettings)
    if archive is None:
        return Repository(RealEnv(), open_target(settings), key)
    scratch = click.get_current_context().with_resource(tempfile.TemporaryDirectory())
    source = Repository(RealEnv(), open_target(BackupSettings(repository=scratch)), key)
    uvloop.run(import_archive(source, archive, archive.stat().st_mtime_ns // 1000))
    return source


@click.command("restore-cloud")
@data_option
@key_file_option
@click.option("--repository", metavar="URL|DIR", help="[default: backup.repository]")
@click.option(
    "--archive",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Without a repository: restore this archive, which has no data.",
)
@backup_option
@click.option("--list", "only_list", is_flag=True, help="Only list the repository's backups.")
@click.option("--no-data", is_flag=True, help="Stop before the data, so that more nodes can join.")
@click.option("--accept-damage", is_flag=True, help="Finish although some packs are damaged.")
def restore_cloud(
    data: Path,
    key_file: TextIO | None,
    repository: str | None,
    archive: Path | None,
    name: str | None,
    *,
    only_list: bool,
    no_data: bool,
    accept_damage: bool,
) -> None:
    """Restore the whole cloud on an empty machine.

    The command needs only the repository and the recovery key. Set this machine's addresses and
    devices first, with `ringstack config set`. If the command is interrupted, repeat it.
    """
    from ringstack.backup import new_site

    installation = Installation(data)
    options = {"backup.repository": repository} if repository else {}
    desired, key = resolve(installation, options), given_key(installation, key_file)
    source = _open_source(desired, archive, key)
    if only_list:
        uvloop.run(source.select(name))
        click.echo("\n".join(uvloop.run(source.backups())))
        return
    if (marker := new_site.read_marker(installation)) and name not in {None, marker.backup}:
        text = f"the restore of {marker.backup} has begun here: finish it, or empty {data}"
        raise Conflict("OtherBackup", f"{text} and the devices")
    name = uvloop.run(source.select(marker.backup if marker else name))
    make_directory(directory := backup_directory(installation))

    async def run() -> StoredBackup:
        with open_packs(source, directory / repository_job.INDEX_FILE) as packs:
            async with open_backup(packs, name, key, click.echo, occasionally(notice)) as backup:
                contents = f"backup {name}: {coverage(backup.reader.manifest.excluded)}"
                notice(f"restoring {'only the database and the keys' if archive else contents}")
                await _restore_site(desired, backup, no_data=no_data, accept_damage=accept_damage)
                return backup

    was_running = installation.supervisor_pid() is not None
    backup, command = uvloop.run(run()), up.command_line_for(installation)
    if no_data:
        click.echo(
            f"Run `{command('up')}`, join the other nodes, and repeat this without --no-data."
        )
        return
    (directory / new_site.MARKER).unlink()
    start = "Restart every node" if was_running else f"Start it with `{command('up')}`"
    click.echo(f"The cloud is restored. {start}. All servers are stopped.")
    click.echo(f"Note that {recovery_advice(installation.config(), command)}.")
    _report_gaps(backup)
    _check_undamaged(backup)


async def _restore_site(
    desired: DesiredSettings, backup: StoredBackup, *, no_data: bool, accept_damage: bool
) -> None:
    from ringstack.backup.new_site import NewSite, inherit_settings

    installation, site = desired.installation, NewSite(desired.installation, backup)
    if not installation.exists:
        inherit_settings(desired, backup)
        config = new_node_config(desired)
        desired.file.save()
        site.create_node(config, initial_devices(desired))
    if not site.marker.has_files:
        save_file(installation, desired.file)
        site.write_files()
    refresh_self_signed_certificate(installation)
    if no_data:
        return
    with contextlib.ExitStack() as stack:
        up.wait_until_settled(installation)
        if installation.supervisor_pid() is None:
            up.wait_for_leftovers(installation)
            # The daemons end with the thread that starts them, and the loop keeps its threads.
            supervisor = await asyncio.to_thread(up.start, installation, detach=False)
            stack.callback(supervisor.wait)
            stack.callback(supervisor.terminate)
        await site.load(occasionally(notice))
        if backup.damage_count and not accept_damage:
            raise Corrupt(
                "DamagedBackup",
                f"everything except {backup.damage_count} damaged entries is loaded. Repair the "
                "repository and repeat the command, or add --accept-damage to finish without them",
            )
        await asyncio.to_thread(_set_recovery, installation, UNCONFIRMED)


@click.command()
@data_option
@click.confirmation_option(prompt="Is every other copy of this cloud stopped for good?")
def confirm(data: Path) -> None:
    """Confirm that this restored cloud replaces the original.

    This enables backups, webhooks, alarm actions and power control. The original cloud can no
    longer write to the repository.
    """

    async def take_over() -> None:
        repository = open_repository(installation)
        if await repository.claims():
            await repository.select(None)  # An unrelated cloud has no backup there.
            await repository.claim(repository_job.cloud_id(installation), take_over=True)

    _require_primary(installation := Installation(data))
    if installation.config().backup.recovery:
        _set_recovery(installation, "")
        click.echo("Backups, webhooks, alarm actions and power control are enabled.")
    try:
        if installation.config().backup.repository:
            uvloop.run(take_over())
            click.echo("This cloud is now the only one that writes to the repository.")
    except RingstackError as error:
        text = f"this cloud cannot use the repository until you repeat the command: {error.message}"
        raise Refused(error.code, text) from None


# -- Restoring one resource -----------------------------------------------------------------------


@contextlib.asynccontextmanager
async def _running(options: dict[str, Any]) -> AsyncIterator[tuple[Installation, StoredBackup]]:
    _require_primary(installation := Installation(options["data"]))
    key = given_key(installation, options["key_file"])
    with reading_packs(installation, key) as packs:
        async with open_backup(
            packs, options["name"], key, click.echo, occasionally(notice)
        ) as backup:
            notice(f"restoring from backup {backup.name}")
            yield installation, backup
    _check_undamaged(backup)


async def _new_owner(installation: Installation, options: dict[str, Any], original: str) -> str:
    from ringstack.backup.volume_restore import call_api

    project_id: str = options["to_project"] or original
    admin_project = installation.secrets().account.removeprefix(ACCOUNT_PREFIX)
    admin = on_behalf(admin_project, MACHINE_ID, is_admin=True)
    try:
        await call_api(
            installation, admin, "GET", f"/identity/v3/projects/{quote(project_id, safe='')}"
        )
    except NotFound:
        raise NotFound(
            "NoProject", f"no project has the ID {project_id}: pass --to-project ID"
        ) from None
    return project_id


async def _find_row(
    installation: Installation,
    backup: StoredBackup,
    options: dict[str, Any],
    table: str,
    condition: str,
) -> dict[str, Any]:
    """Return the row of SOURCE in the backup, with the project that receives the copy."""
    project = options["project"] and backup.find("identity_project", options["project"])["id"]
    row = backup.find(table, options["source"], f"{IN_PROJECT} AND {condition}", project=project)
    return row | {"project_id": await _new_owner(installation, options, row["project_id"])}


async def _bucket_owner(backup: StoredBackup, bucket: str, project: str) -> str:
    owners = []
    for row in (
        [backup.find("identity_project", project)] if project else backup.rows("identity_project")
    ):
        with contextlib.suppress(NotFound):
            await backup.reader.container(ACCOUNT_PREFIX + row["id"], bucket)
            owners.append(row)
    if not owners:
        raise NotFound("NotInBackup", f"backup {backup.name} has no bucket {bucket}")
    if len(owners) > 1:
        raise Conflict("Ambiguous", f"several projects have a bucket {bucket}: pass --project")
    keys = [owners[0]["id"], *([owners[0]["name"]] if owners[0]["domain_id"] == "default" else [])]
    if {key + end for key in keys for end in ("", "/", f"/{bucket}")} & {
        *backup.reader.manifest.excluded
    }:
        raise NotFound("Excluded", f"backup.exclude has omitted {bucket} from {backup.name}")
    return str(keys[0])


@click.command("restore-bucket")
@item_options
@click.option("--skip-existing", is_flag=True, help="Restore only the keys that are missing.")
@click.option("--all-settings", is_flag=True, help="Also restore the policy, ACLs and rules.")
def restore_bucket(*, skip_existing: bool, all_settings: bool, **options: Any) -> None:
    """Restore a bucket or a prefix, with all versions.

    SOURCE and NEW_NAME have the form BUCKET[/PREFIX]. A new prefix replaces the old one in each
    key. A new bucket is private, and no existing object is ever replaced.
    """
    from ringstack.backup.bucket_restore import BucketRestore

    bucket, _, prefix = options["source"].partition("/")
    new_bucket, slash, new_prefix = options["new_name"].partition("/")
    new_prefix = new_prefix if slash else prefix
    if not (bucket and new_bucket):
        raise click.UsageError("SOURCE and NEW_NAME must start with the name of a bucket")
    if prefix.endswith("/") and new_prefix and not new_prefix.endswith("/"):
        raise click.UsageError("the prefix of SOURCE ends with a slash, so the new one needs one")
    if all_settings and ((bucket, prefix) != (new_bucket, new_prefix) or options["to_project"]):
        raise click.UsageError("--all-settings needs the original name, to which policies refer")

    async def run() -> None:
        async with _running(options) as (installation, backup):
            owner = await _bucket_owner(backup, bucket, options["project"])
            account = ACCOUNT_PREFIX + await _new_owner(installation, options, owner)
            old = ObjectName(ACCOUNT_PREFIX + owner, bucket, prefix)
            new = ObjectName(account, new_bucket, new_prefix)
            with contextlib.closing(connect(installation, RealEnv())) as cluster:
                await cluster.wait_up(repository_job.CONNECT_TIMEOUT_S)
                job = BucketRestore(
                    installation, cluster, backup, old, new, all_settings=all_settings
                )
                await job.run(occasionally(notice), skip_existing=skip_existing)
            click.echo(f"restored {job.restored_count:,} keys to {new_bucket}/{new_prefix}")
            if job.skipped_count:
                click.echo(f"skipped {job.skipped_count:,} keys that already exist")

    uvloop.run(run())


@click.command("restore-volume")
@item_options
def restore_volume(**options: Any) -> None:
    """Restore a volume as a new volume. SOURCE is its name or ID."""
    from ringstack.backup.volume_restore import VolumeRestore

    async def run() -> None:
        async with _running(options) as (installation, backup):
            row = await _find_row(installation, backup, options, "block_volume", "1")
            restore = VolumeRestore(installation, backup, row, occasionally(notice))
            await restore.volume(row, options["new_name"])

    uvloop.run(run())


@click.command("restore-server")
@item_options
@click.option("--flavor", default="", metavar="ID", help="[default: the same flavor]")
@click.option("--network", multiple=True, metavar="ID", help="[default: the same networks]")
def restore_server(flavor: str, network: tuple[str, ...], **options: Any) -> None:
    """Restore a server's disks, and boot a new server from them. SOURCE is its name or ID."""
    from ringstack.backup.volume_restore import VolumeRestore

    if options["to_project"] and not network:
        raise click.UsageError("--to-project needs a --network of that project")

    async def run() -> None:
        async with _running(options) as (installation, backup):
            row = await _find_row(installation, backup, options, "compute_server", "deleted_us = 0")
            restore = VolumeRestore(installation, backup, row, occasionally(notice))
            server_id = await restore.server(row, options["new_name"], flavor, network)
            click.echo(f"server {options['new_name']} is booting as {server_id}")

    uvloop.run(run())


COMMANDS = [prune, restore_cloud, confirm, restore_bucket, restore_volume, restore_server]
