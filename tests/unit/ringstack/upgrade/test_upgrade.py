"""Tests of the first start of a new release, of rollbacks and of `ringstack upgrade status`."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import shutil
import sqlite3
from pathlib import Path
from unittest import mock

import click
import pytest
from alembic import command
from click.testing import CliRunner

import imaged.migrations
from core.data_format import DATA_FORMAT, SHARED_FORMAT_MAX
from core.errors import Conflict, Refused, Unavailable
from core.format_record import FORMATS, installed_release, read_formats, write_formats
from core.installation import CONFIG, Installation
from core.shared_format import FormatState, Release
from core.sql.migration import config_of
from ringstack.cli.main import main
from ringstack.noded import primary
from ringstack.services.telemetry import migrations as telemetry_migrations
from ringstack.upgrade import first_start
from ringstack.upgrade.first_start import upgrade_node
from ringstack.upgrade.rollback import PREVIOUS_KEYS, roll_back
from ringstack.upgrade.safety import essential_nodes
from tests.support.databases import open_database
from tests.support.local_cluster import ring_of
from tests.unit.ringstack.noded.cluster import NOW_US, add_node, build_join_request, create_primary

OLD_REVISIONS = ("0003", "0001")
HEADS = (imaged.migrations.HEAD, telemetry_migrations.HEAD)
NEWEST_FORMATS = FormatState(installed_release(), SHARED_FORMAT_MAX, SHARED_FORMAT_MAX)
MESSAGE_COUNT = 7  # The progress messages of an upgrade with two migrations and an activation.


class Killed(BaseException):
    """The end of a process, which no handler delays."""


def convert_to_format_3(installation: Installation) -> None:
    stored = json.loads((installation.data / CONFIG).read_text())
    config = {key: stored[key] for key in PREVIOUS_KEYS} | {"data_format": 3}
    (installation.data / CONFIG).write_text(json.dumps(config))
    (installation.data / FORMATS).unlink()


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A data directory of format 3, in which two services need a migration."""
    installation = create_primary(tmp_path_factory.mktemp("upgrade") / "cloud")
    convert_to_format_3(installation)

    async def create_tables() -> None:
        database = open_database(installation.data)
        async with database.alter() as db:
            await db.run_sync(
                lambda c: command.upgrade(config_of(c, imaged.migrations.SCHEMA), OLD_REVISIONS[0])
            )
            await db.run_sync(
                lambda c: command.upgrade(
                    config_of(c, telemetry_migrations.SCHEMA), OLD_REVISIONS[1]
                )
            )
        await database.close()

    asyncio.run(create_tables())
    return installation.data


@pytest.fixture
def old(template: Path, tmp_path: Path) -> Installation:
    return Installation(shutil.copytree(template, tmp_path / "cloud"))


@pytest.fixture
def old_member(old: Installation) -> Installation:
    """A second node of format 3, whose primary node is not upgraded."""
    member = add_node(old, old.data.with_name("beta"), "beta", "127.0.0.1:1")
    convert_to_format_3(member)
    return member


def execute(installation: Installation, statement: str) -> list[tuple[str, ...]]:
    with contextlib.closing(sqlite3.connect(installation.database_file)) as connection, connection:
        return connection.execute(statement).fetchall()


def versions(installation: Installation) -> tuple[int, tuple[str, ...]]:
    (revisions,) = execute(installation, "SELECT * FROM image_version, meter_version")
    return installation.config().data_format, revisions


def file_contents(installation: Installation) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in installation.data.rglob("*") if path.is_file()}


def test_first_start_backs_up_and_then_migrates(
    old: Installation, capsys: pytest.CaptureFixture[str]
) -> None:
    upgrade_node(old)
    (archive,) = old.data.glob("backup/before-upgrade-*.age")
    output = capsys.readouterr().err
    assert output.index(str(archive)) < output.index("migrating the image tables from revision")
    assert len(output.splitlines()) == MESSAGE_COUNT
    assert versions(old) == (DATA_FORMAT, HEADS)
    assert read_formats(old) == NEWEST_FORMATS

    before = file_contents(old)
    upgrade_node(old)
    assert (capsys.readouterr().err, file_contents(old)) == ("", before)


def test_nothing_migrates_if_the_backup_fails(old: Installation) -> None:
    (old.data / "scratch").write_text("not a directory")
    with pytest.raises(Unavailable, match=r"the backup failed.*Nothing was migrated"):
        upgrade_node(old)
    assert versions(old) == (3, OLD_REVISIONS)


def test_failed_migration_also_undoes_those_of_other_services(old: Installation) -> None:
    names = execute(old, "SELECT name FROM sqlite_master WHERE type = 'table'")
    for (name,) in names:
        if name.startswith("meter_") and name != "meter_version":
            execute(old, f"DROP TABLE {name}")
    with pytest.raises(Unavailable, match=r"rolled back.*Nothing was migrated"):
        upgrade_node(old)
    assert versions(old) == (3, OLD_REVISIONS)


@pytest.mark.parametrize("cause", [Killed, KeyboardInterrupt])
@pytest.mark.parametrize("step", range(1, MESSAGE_COUNT))
def test_interrupted_upgrade_is_completed_by_the_next_start(
    old: Installation, capsys: pytest.CaptureFixture[str], step: int, cause: type[BaseException]
) -> None:
    remaining = iter(range(step))

    def interrupt(*_arguments: object, **_options: object) -> None:
        if next(remaining, None) is None:
            raise cause

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(click, "echo", interrupt)
        with pytest.raises(Killed if cause is Killed else Unavailable):
            upgrade_node(old)
    assert versions(old) in {(3, OLD_REVISIONS), (3, HEADS), (DATA_FORMAT, HEADS)}
    archives = {path: path.read_bytes() for path in old.data.glob("backup/*.age")}
    with pytest.raises(Conflict, match="interrupted"):
        roll_back(old)

    upgrade_node(old)
    assert "An earlier upgrade was interrupted" in capsys.readouterr().err
    assert versions(old) == (DATA_FORMAT, HEADS)
    assert all(path.read_bytes() == contents for path, contents in archives.items())
    assert not (old.data / first_start.UPGRADING).exists()


@pytest.mark.parametrize("revision", ["9999", "0002b"])
def test_unknown_revision_is_refused_and_nothing_changes(old: Installation, revision: str) -> None:
    execute(old, f"UPDATE image_version SET version_num = '{revision}'")
    before = file_contents(old)
    result = CliRunner().invoke(main, ["up", "--detach", "--data", str(old.data)])
    assert f"the image tables of the database are at revision {revision}" in result.output
    assert (result.exit_code, file_contents(old)) == (1, before)


def test_promise_of_a_newer_format_refuses_this_release(old: Installation) -> None:
    newer = SHARED_FORMAT_MAX + 1
    write_formats(old, FormatState(Release("newer", 3, newer), SHARED_FORMAT_MAX, newer))
    before = file_contents(old)
    with pytest.raises(Refused, match=f"requires shared format {newer}"):
        upgrade_node(old)
    assert file_contents(old) == before
    with pytest.raises(Refused, match="cannot roll back"):
        roll_back(old)
    request = build_join_request(
        Installation(old.data.with_name("beta")), "beta", primary.create_token(old, NOW_US)
    )
    with pytest.raises(Refused, match="the joining node supports only"):
        primary.admit(old, request, NOW_US)


def test_rollback_writes_a_config_that_the_previous_release_reads(old_member: Installation) -> None:
    before = json.loads((old_member.data / CONFIG).read_text())
    upgrade_node(old_member)
    for _ in range(2):
        roll_back(old_member)
        assert json.loads((old_member.data / CONFIG).read_text()) == before


@pytest.mark.usefixtures("old_member")
def test_migration_of_sqlite_promises_the_format_but_does_not_activate_it(
    old: Installation,
) -> None:
    upgrade_node(old)
    assert read_formats(old) == FormatState(installed_release(), 3, SHARED_FORMAT_MAX)
    with pytest.raises(Refused, match="cannot roll back"):
        roll_back(old)


def test_new_cluster_has_the_newest_format_at_once(tmp_path: Path) -> None:
    alpha = create_primary(tmp_path / "alpha")
    beta = add_node(alpha, tmp_path / "beta", "beta")
    assert read_formats(alpha) == read_formats(beta) == NEWEST_FORMATS


def test_status_names_the_nodes_that_are_down(old: Installation) -> None:
    add_node(old, old.data.with_name("beta"), "beta", "127.0.0.1:1")
    upgrade_node(old)
    output = CliRunner().invoke(main, ["upgrade", "status", "--data", str(old.data)]).output
    assert "beta   does not respond" in output
    assert f"only to a release with format {SHARED_FORMAT_MAX}" in output
    assert "Safe to stop the next node: no: no response from beta; alpha is not running" in output


def test_node_with_most_replicas_of_a_partition_is_essential() -> None:
    epoch = ring_of(["unix:a", "unix:b", "unix:c"])
    assert essential_nodes(epoch) == set()
    first, second, third = epoch.devices
    merged = epoch.with_devices((first, dataclasses.replace(second, node=first.node), third))
    assert essential_nodes(merged) == {first.node}


def test_backup_uses_the_database_url_of_this_start(
    old: Installation, monkeypatch: pytest.MonkeyPatch
) -> None:
    old_url, new_url = (f"postgresql+asyncpg://cloud:{word}@db/cloud" for word in ("old", "new"))
    config = json.loads((old.data / CONFIG).read_text()) | {"database": old_url}
    (old.data / CONFIG).write_text(json.dumps(config))
    monkeypatch.setattr(first_start, "_postgresql_revisions", mock.AsyncMock(return_value={}))
    monkeypatch.setattr(
        "ringstack.noded.backup.create.snapshot_postgresql", snapshot := mock.AsyncMock()
    )
    upgrade_node(old, new_url)
    assert snapshot.call_args.args[0] == new_url


def test_failed_retry_does_not_permit_a_rollback(old: Installation) -> None:
    (old.data / first_start.UPGRADING).touch()
    (old.data / "scratch").write_text("not a directory")
    with pytest.raises(Unavailable, match="again to complete the upgrade"):
        upgrade_node(old)
    with pytest.raises(Conflict, match="interrupted"):
        roll_back(old)


def test_unusable_address_is_refused_before_the_upgrade(old: Installation) -> None:
    before = file_contents(old)
    result = CliRunner().invoke(main, ["up", "--listen", "203.0.113.9", "--data", str(old.data)])
    assert "203.0.113.9" in result.stderr
    assert (result.exit_code, file_contents(old)) == (1, before)
