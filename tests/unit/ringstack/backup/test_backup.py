"""Tests of `ringstack backup` on stopped clouds, of retention, and of the `doctor` findings."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import io
import json
import os
import shutil
import sqlite3
import tarfile
from pathlib import Path
from unittest import mock

import msgspec
import pyrage
import pytest
from click.testing import CliRunner, Result

from core.auth import keyring
from core.backup_status import (
    LOCAL_DIRECTORY,
    STORE,
    BackupStatus,
    Copy,
    adopt_copies,
    read_status,
    write_status,
)
from core.data_format import DATA_FORMAT
from core.errors import Conflict
from core.installation import Installation
from core.real import RealEnv
from core.sql.database import Database
from objectd.identity import DeviceIdentity, write_identity
from ringstack.apid import schema_gate
from ringstack.apid.operate.backup_checks import check_backups
from ringstack.backup import restore
from ringstack.backup.adopt import write_image
from ringstack.cli.cloud.backup_notices import check_backup_directory
from ringstack.cli.cloud.up import start
from ringstack.cli.main import main
from ringstack.fsck.offline import lock_device
from ringstack.machine.init_data_dir import check_never_ran, install
from ringstack.noded.backup import archive, recovery_key
from ringstack.noded.backup.create import create_local_archive
from ringstack.noded.backup.job import back_up
from ringstack.noded.backup.retention import archive_name, expired_names
from ringstack.noded.backup.schedule import HOUR_US, is_due, run_job
from ringstack.settings.file import SettingsFile
from tests.unit.ringstack.noded.cluster import add_node, create_primary
from volume.contract import BLOCK_BYTES, IMAGES
from volume.memory import MemoryVolumes


class StoppedCloud:
    """A data directory with a database, one device, and an archive and its key outside."""

    def __init__(self, root: Path) -> None:
        self.root, self.data = root, root / "data"
        self.archive, self.key_file = root / "cloud.age", root / "recovery.key"
        self.installation = Installation(self.data)
        ports = {"object_port": 1, "api_port": 2}
        install(self.installation, devices=("1",), listen="127.0.0.1", proxy_count=1, **ports)
        self.device = self.installation.devices / "d0"
        self.device.mkdir(parents=True)
        self.assign_device(self.installation.config().installation)
        (self.device / "lock").touch()
        for directory in (self.installation.keys, self.installation.object_keys):
            keyring.create(directory, RealEnv())
        self.sql("CREATE TABLE note (text)", "INSERT INTO note VALUES ('first')")
        self.key = self.run("key").stdout.strip()
        self.key_file.write_text(f"# A comment\n{self.key}\n")

    def assign_device(self, installation_id: str) -> None:
        write_identity(self.device, DeviceIdentity(0, "d0", installation_id, 8, 1))

    def sql(self, *statements: str) -> list[tuple]:
        with contextlib.closing(sqlite3.connect(self.installation.database_file)) as db, db:
            return [db.execute(statement).fetchall() for statement in statements][-1]

    def run(self, *arguments: object) -> Result:
        words = ["backup", *map(str, arguments), "--data", str(self.data)]
        return CliRunner().invoke(main, words, catch_exceptions=False)

    def back_up(self) -> None:
        assert self.run("create", "--output", self.archive).exit_code == 0

    def lose_data_directory(self) -> None:
        for path in set(self.data.iterdir()) - {self.installation.devices}:
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    def restore(self, *options: str) -> Result:
        return self.run("restore", self.archive, "--key-file", self.key_file, *options)

    def files(self) -> dict[str, bytes | None]:
        paths = self.root.rglob("*")
        return {str(path): path.read_bytes() if path.is_file() else None for path in paths}

    def assert_restore_is_refused(self, message: str, *options: str) -> None:
        before = self.files()
        result = self.restore(*options)
        assert (result.exit_code, message in result.stderr) == (1, True), result.output
        assert self.files() == before

    def forge(self, signing_key: str, name: str = "data/config.json", **changes: int) -> None:
        """Replace the archive with one that has a single, empty file."""
        entry = archive.describe_files(self.device)["lock"]
        manifest = archive.Manifest("cloud", "node", 0, "", {name: entry}, **changes)
        document, plaintext = msgspec.json.encode(manifest), io.BytesIO()
        members = {
            archive.MANIFEST: document,
            archive.SIGNATURE: archive.sign(document, signing_key),
            name: b"",
        }
        with tarfile.open(fileobj=plaintext, mode="w:gz") as tar:
            for member_name, contents in members.items():
                member = tarfile.TarInfo(member_name)
                member.size = len(contents)
                tar.addfile(member, io.BytesIO(contents))
        recipient = pyrage.x25519.Identity.from_str(self.key).to_public()
        self.archive.write_bytes(pyrage.encrypt(plaintext.getvalue(), [recipient]))


@pytest.fixture
def cloud(tmp_path: Path) -> StoppedCloud:
    return StoppedCloud(tmp_path)


@pytest.fixture
def lost(cloud: StoppedCloud) -> StoppedCloud:
    """Provide a cloud of which only the device, the archive and the recovery key remain."""
    cloud.back_up()
    cloud.lose_data_directory()
    return cloud


def test_restore_returns_unknown_files_but_no_runtime_state(cloud: StoppedCloud) -> None:
    archived = ("future/file", "block/exports.json", "compute/host_uuid")
    omitted = ("logs/a.log", "block/spool/v", "compute/lib/qemu/save/s", "identity/tokens.json")
    for name in (*archived, *omitted):
        (cloud.data / name).parent.mkdir(parents=True, exist_ok=True)
        (cloud.data / name).write_text(name)
    installation = cloud.installation
    secrets, object_keys = installation.secrets(), keyring.read(installation.object_keys)
    token_keys = set(keyring.read(installation.keys).values())
    cloud.back_up()
    cloud.lose_data_directory()
    assert cloud.restore().exit_code == 0
    assert [name for name in (*archived, *omitted) if (cloud.data / name).exists()] == list(
        archived
    )
    assert (installation.secrets(), keyring.read(installation.object_keys)) == (
        secrets,
        object_keys,
    )
    assert token_keys.isdisjoint(keyring.read(installation.keys).values())
    assert cloud.sql("SELECT * FROM note") == [("first",)]


def test_damaged_or_truncated_archive_is_refused(lost: StoppedCloud) -> None:
    intact = lost.archive.read_bytes()
    for offset in (0, 30, 100, len(intact) // 2, len(intact) - 1):
        flipped = bytearray(intact)
        flipped[offset] ^= 1
        for contents in (flipped, intact[:offset]):
            lost.archive.write_bytes(contents)
            lost.assert_restore_is_refused("damaged")


def test_wrong_or_mistyped_key_is_refused(lost: StoppedCloud) -> None:
    lost.key_file.write_text(str(pyrage.x25519.Identity.generate()))
    lost.assert_restore_is_refused("the recovery key does not open")
    lost.key_file.write_text(lost.key[:-1] + ("Q" if lost.key[-1] != "Q" else "P"))
    lost.assert_restore_is_refused("typing error")


def test_archive_made_with_only_the_public_key_is_refused(lost: StoppedCloud) -> None:
    lost.forge(str(pyrage.x25519.Identity.from_str(lost.key).to_public()))
    lost.assert_restore_is_refused("was not signed with this recovery key")


def test_signed_archive_cannot_write_outside_its_directory(lost: StoppedCloud) -> None:
    for name in (str(lost.root / "escaped"), f"../../../../../..{lost.root}/escaped"):
        lost.forge(lost.key, name)
        lost.assert_restore_is_refused("is not a relative path")


def test_archive_of_a_newer_release_is_refused(lost: StoppedCloud) -> None:
    for change in ({"archive_format": 2}, {"data_format": DATA_FORMAT + 1}):
        lost.forge(lost.key, **change)
        lost.assert_restore_is_refused("install the release that created the archive")


def test_foreign_busy_or_missing_devices_are_refused(lost: StoppedCloud) -> None:
    with lock_device(lost.device):
        lost.assert_restore_is_refused("in use by another process")
    lost.assign_device("another")
    lost.assert_restore_is_refused("belongs to cloud another")
    shutil.rmtree(lost.device)
    lost.assert_restore_is_refused("mount the disks")
    assert lost.restore("--allow-missing-devices").exit_code == 0
    assert (lost.installation.known / "device-0").exists()  # The device cannot return empty.


def test_existing_cloud_and_its_remains_are_not_overwritten(cloud: StoppedCloud) -> None:
    cloud.back_up()
    cloud.assert_restore_is_refused("already holds a cloud")
    (cloud.data / "config.json").unlink()
    cloud.assert_restore_is_refused("still contains backup, cloud.db, ")


def test_interrupted_restore_blocks_a_start_and_can_be_repeated(lost: StoppedCloud) -> None:
    obstacle = lost.data / "secrets.json"
    obstacle.mkdir()
    assert lost.restore().exit_code == 1
    assert lost.installation.object_keys.exists()
    with pytest.raises(Conflict, match="was interrupted"):
        check_never_ran(lost.installation)
    obstacle.rmdir()
    assert lost.restore().exit_code == 0
    assert lost.sql("SELECT * FROM note") == [("first",)]


def test_database_only_keeps_newer_keys_and_the_replaced_database(cloud: StoppedCloud) -> None:
    cloud.back_up()
    cloud.sql("INSERT INTO note VALUES ('second')")
    keyring.rotate(cloud.installation.object_keys, RealEnv())
    object_keys = keyring.read(cloud.installation.object_keys)
    assert cloud.restore("--database-only").exit_code == 0
    assert cloud.sql("SELECT * FROM note") == [("first",)]
    assert keyring.read(cloud.installation.object_keys) == object_keys
    (replaced,) = cloud.data.glob("cloud.db.replaced-*")
    assert b"second" in replaced.read_bytes()


def test_operations_in_progress_are_not_run_again(cloud: StoppedCloud) -> None:
    cloud.sql(
        "CREATE TABLE block_job (kind, subject_id)",
        "INSERT INTO block_job VALUES ('volume.revert', 'v1')",
        "CREATE TABLE stack_stack (status, reason)",
        "INSERT INTO stack_stack VALUES ('IN_PROGRESS', ''), ('COMPLETE', '')",
    )
    cloud.back_up()
    cloud.lose_data_directory()
    assert "volume.revert of v1" in cloud.restore().stdout
    assert cloud.sql("SELECT * FROM block_job") == []
    assert cloud.sql("SELECT status FROM stack_stack") == [("FAILED",), ("COMPLETE",)]


def test_lost_tls_files_are_restored_into_the_data_directory(cloud: StoppedCloud) -> None:
    paths = {name: cloud.root / name for name in ("certificate", "certificate_key")}
    for name, path in paths.items():
        path.write_text(name)
    settings = {name: str(path) for name, path in paths.items()}
    cloud.installation.write_config(
        msgspec.structs.replace(cloud.installation.config(), **settings)
    )
    file = SettingsFile(cloud.installation.settings_file)
    file.update(settings)
    file.save()
    cloud.back_up()
    cloud.lose_data_directory()
    paths["certificate_key"].unlink()
    assert cloud.restore().exit_code == 0
    restored = Path(cloud.installation.config().certificate_key)
    assert (restored.parent, restored.read_text()) == (cloud.data / "tls", "certificate_key")
    assert SettingsFile(file.path).values["certificate_key"] == "tls/restored.key"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_archives_no_file_that_the_owner_cannot_read(cloud: StoppedCloud) -> None:
    cloud.key_file.chmod(0o600)
    (cloud.data / "link").symlink_to(cloud.key_file)
    os.chown(cloud.data, 65534, 65534)
    with pytest.raises(PermissionError):
        create_local_archive(cloud.installation, cloud.archive)
    assert os.geteuid() == 0


def test_rotation_retains_the_key_of_older_archives(cloud: StoppedCloud) -> None:
    cloud.back_up()
    assert cloud.run("key", "--rotate").stdout.strip() != cloud.key
    assert "does not open" in cloud.run("verify", cloud.archive).stderr
    (retired,) = (cloud.data / "backup").glob("retired-*.key")
    assert "intact" in cloud.run("verify", cloud.archive, "--key-file", retired).stdout


def test_stopped_cloud_without_archives_lists_none(cloud: StoppedCloud) -> None:
    assert json.loads(cloud.run("list", "--json").stdout) == []
    assert "pass --output" in cloud.run("create").stderr


def test_doctor_warns_until_a_recent_external_copy_has_all_keys(cloud: StoppedCloud) -> None:
    def warnings(now_us: int) -> str:
        findings = check_backups(cloud.installation, now_us, str)
        notes = [finding for finding in findings if finding.note]
        assert any("no backup holds the objects" in note.text for note in notes)
        return "\n".join(note.text for note in notes if note.name != "data backup")

    assert "no copy exists outside the cloud" in warnings(0)
    cloud.back_up()
    created_us = read_status(cloud.installation).newest_external.created_us
    assert warnings(created_us + 47 * HOUR_US) == ""
    assert "not recent" in warnings(created_us + 49 * HOUR_US)
    keyring.rotate(cloud.installation.keys, RealEnv())
    assert warnings(created_us) == ""
    keyring.rotate(cloud.installation.object_keys, RealEnv())
    assert "lacks a newer key" in warnings(created_us)
    recovery_key.rotate_key(cloud.installation, 0)
    assert "not saved yet" in warnings(created_us)


@pytest.mark.parametrize(
    ("script", "timeout_s", "reason"),
    [("exec sleep 600", 0, "timed out"), ("kill -9 $$", 600, "ended with status -9")],
)
def test_doctor_reports_a_backup_that_did_not_finish(
    cloud: StoppedCloud, script: str, timeout_s: float, reason: str
) -> None:
    asyncio.run(run_job(cloud.installation, ("sh", "-c", script, "sh"), timeout_s))
    findings = check_backups(cloud.installation, 0, str)
    [failure] = (finding.text for finding in findings if not finding.good)
    assert reason in failure


def test_backup_is_due_daily_and_after_a_change() -> None:
    status = BackupStatus({STORE: Copy("name", 100 * HOUR_US, 1, "")}, {}, "state")
    assert is_due(BackupStatus(), "state", 0, 24)
    assert not is_due(status, "state", 123 * HOUR_US, 24)
    assert is_due(status, "state", 124 * HOUR_US, 24)
    assert is_due(status, "new key", 101 * HOUR_US, 24)


def test_retention_keeps_daily_and_newest_archives() -> None:
    """Many archives on one day, or names from the future, displace no daily archive."""
    hours = [0, 24, 25, 48, *range(240, 248)]
    names = [archive_name("cloud", hour * HOUR_US) for hour in hours]
    future = [archive_name("cloud", day * 24 * HOUR_US) for day in range(100, 110)]
    expired = expired_names([*names, *future, "other"], 3, names[-1])
    assert [hours[names.index(name)] for name in expired] == [0, 24, 240, 241, 242]


def test_archive_without_the_database_or_the_keys_is_not_stored(cloud: StoppedCloud) -> None:
    def backup_report() -> str:
        lines: list[str] = []
        assert not back_up(cloud.installation, lines.append)
        return lines[0]

    keyring.create(cloud.installation.credential_keys, RealEnv())
    assert "the database is missing or empty" in backup_report()
    cloud.installation.database_file.unlink()
    assert "the database is missing or empty" in backup_report()
    cloud.sql("CREATE TABLE identity_version (version_num)")
    shutil.rmtree(cloud.installation.object_keys)
    assert "objects/0 is missing" in backup_report()


def test_start_does_not_replace_lost_object_keys(cloud: StoppedCloud) -> None:
    cloud.back_up()
    shutil.rmtree(cloud.installation.object_keys)
    with pytest.raises(Conflict, match="master keys"):
        start(cloud.installation, detach=True)
    assert not cloud.installation.object_keys.exists()


def test_apis_wait_instead_of_replacing_a_lost_database(
    cloud: StoppedCloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    events: list[str] = []

    def restore_database(event: str) -> None:
        events.append(event)
        cloud.sql("CREATE TABLE identity_version AS SELECT '0001' AS version_num")

    async def start_apis() -> None:
        database = Database(f"sqlite:///{cloud.installation.database_file}")
        await schema_gate.wait_if_database_is_lost(cloud.installation, database, None)
        await database.close()

    monkeypatch.setattr(schema_gate.daemon, "report_waiting", restore_database)
    monkeypatch.setattr(schema_gate, "serving_unavailable", lambda *_: contextlib.nullcontext())
    asyncio.run(start_apis())
    assert events == []
    keyring.create(cloud.installation.credential_keys, RealEnv())
    asyncio.run(start_apis())
    assert "backup restore --database-only" in events[0]


def test_no_new_cloud_is_created_around_the_remaining_devices(lost: StoppedCloud) -> None:
    before = lost.files()
    ports = {"object_port": 1, "api_port": 2}
    with pytest.raises(Conflict, match="ringstack backup restore"):
        install(lost.installation, devices=("1",), listen="127.0.0.1", proxy_count=1, **ports)
    assert lost.files() == before


def test_other_node_that_serves_the_apis_is_not_the_primary(tmp_path: Path) -> None:
    """With PostgreSQL, every node serves the APIs, but only one archive has the cluster's CA."""
    beta = add_node(create_primary(tmp_path / "alpha"), tmp_path / "beta", "beta")
    beta.write_config(msgspec.structs.replace(beta.config(), identity=""))
    result = CliRunner().invoke(main, ["backup", "create", "--data", str(beta.data)])
    assert "this is not the primary node" in result.stderr
    assert list(check_backups(beta, 0, str)) == []


def test_database_only_on_a_full_disk_keeps_the_write_ahead_log(
    cloud: StoppedCloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    cloud.back_up()
    log = cloud.data / "cloud.db-wal"
    log.write_bytes(b"commits")

    def copy_except_snapshot(source: Path, target: Path) -> None:
        if source.name == archive.DATABASE:
            raise OSError(errno.ENOSPC, "No space left on device")
        shutil.copy(source, target)

    monkeypatch.setattr(restore, "copy_durably", copy_except_snapshot)
    assert cloud.restore("--database-only").exit_code == 1
    assert log.read_bytes() == b"commits"


def test_database_only_switches_to_a_new_postgresql_url(
    cloud: StoppedCloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    old_url, new_url = (f"postgresql+asyncpg://db/{name}" for name in ("old", "new"))
    installation = cloud.installation
    installation.write_config(msgspec.structs.replace(installation.config(), database=old_url))
    installation.settings_file.write_text(f'database = "{old_url}"')
    copy = mock.AsyncMock(side_effect=lambda _, path: shutil.copy(installation.database_file, path))
    monkeypatch.setattr("ringstack.noded.backup.create.snapshot_postgresql", copy)
    monkeypatch.setattr(restore, "has_tables", mock.AsyncMock(side_effect=old_url.__eq__))
    monkeypatch.setattr(restore, "import_snapshot", imported := mock.AsyncMock())
    cloud.back_up()
    cloud.assert_restore_is_refused("select it with --database", "--database-only")
    assert cloud.restore("--database-only", "--database", new_url).exit_code == 0
    assert imported.call_args.args[1] == installation.config().database == new_url
    assert SettingsFile(installation.settings_file).values == {"database": new_url}


def test_full_temporary_disk_is_not_reported_as_damage(
    lost: StoppedCloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.TemporaryFile", lambda **_: io.FileIO("/dev/full", "r+"))
    lost.archive.write_bytes(
        pyrage.encrypt(bytes(1 << 17), [pyrage.x25519.Identity.from_str(lost.key).to_public()])
    )
    lost.assert_restore_is_refused("is full")


@pytest.mark.parametrize("volume_id", ["image-1", "image-1-raw"])
def test_orphaned_image_is_written_to_a_private_file(tmp_path: Path, volume_id: str) -> None:
    contents = bytes(5 << 20) + b"x" * BLOCK_BYTES + bytes(BLOCK_BYTES)
    path = tmp_path / "image"

    async def store_and_export() -> None:
        volumes = MemoryVolumes(RealEnv().wall_us).for_service(IMAGES)
        await volumes.create(volume_id, len(contents))
        disk = await volumes.attach(volume_id, "upload")
        await disk.write(5 << 20, b"x" * BLOCK_BYTES, durable=True)
        await disk.close()
        await volumes.snapshot(volume_id, "image-1")
        await write_image(volumes, volume_id, path)

    asyncio.run(store_and_export())
    assert (path.read_bytes() == contents, path.stat().st_mode & 0o777) == (True, 0o600)


def use_directory(cloud: StoppedCloud, name: str) -> Path:
    directory, config = cloud.root / name, cloud.installation.config()
    directory.mkdir()
    settings = msgspec.structs.replace(config.backup, directory=str(directory))
    cloud.installation.write_config(msgspec.structs.replace(config, backup=settings))
    return directory


def directory_error(cloud: StoppedCloud) -> str:
    back_up(cloud.installation, lambda _: None)
    return read_status(cloud.installation).errors.get(LOCAL_DIRECTORY, "")


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_empty_mount_point_receives_no_archive(cloud: StoppedCloud, is_upgraded: bool) -> None:
    share = use_directory(cloud, "share")
    assert directory_error(cloud) == ""
    (marker,) = share.glob(".*")
    if is_upgraded:  # An older release wrote no marker, and did not record the directory.
        marker.unlink()
        write_status(cloud.installation, BackupStatus({LOCAL_DIRECTORY: Copy("old", 1, 1, "")}))
    unmounted = share.rename(cloud.root / "unmounted")
    share.mkdir()
    assert [finding.good for finding in check_backup_directory(cloud.installation)] == [False]
    assert "mount its file system" in directory_error(cloud)
    assert not list(share.iterdir())
    unmounted.replace(share)
    assert directory_error(cloud) == ""
    for path in set(share.iterdir()) - {marker}:  # Another program moves the archives away.
        path.unlink()
    assert directory_error(cloud) == ""
    use_directory(cloud, "another")
    assert directory_error(cloud) == ""


def test_directory_on_the_data_disk_is_not_outside_the_cloud(cloud: StoppedCloud) -> None:
    use_directory(cloud, "share")
    assert directory_error(cloud) == ""
    *_, finding = check_backups(cloud.installation, 0, str)
    assert (finding.note, "on the file system of the data directory" in finding.text) == (True,) * 2


def test_controller_adopts_the_newer_backups_of_another(cloud: StoppedCloud) -> None:
    own = {STORE: Copy("own", 20, 1, "")}
    write_status(cloud.installation, BackupStatus(own, {LOCAL_DIRECTORY: "failed"}))
    other = {STORE: Copy("older", 10, 1, ""), LOCAL_DIRECTORY: Copy("newer", 10, 1, "")}
    adopt_copies(cloud.installation, BackupStatus(other | {"s3": Copy("", HOUR_US, 1, "")}), 30)
    assert read_status(cloud.installation) == BackupStatus(other | own)
