"""Upgrades and rollbacks of real clouds, from the previous release and to an invented next one."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import requests

from core.data_format import SHARED_FORMAT_MAX
from core.format_record import is_active
from core.installation import Installation
from core.sql.database import Database
from core.sql.schema_upgrade import read_revisions
from imaged.migrations import HEAD
from tests.old_data import contents
from tests.support.labs.two_node_lab import until
from tests.support.releases import (
    NEXT_FORMAT,
    NEXT_HEAD,
    create_next_release,
    export_previous_release,
    running_from,
)
from tests.support.running_cloud import BIN, RunningCloud
from tests.support.servers.postgres import PostgresServer
from tests.system.cloud_files import file_contents
from tests.system.nodes import free_ports, join

pytestmark = [pytest.mark.slow, pytest.mark.long]

UNUSED_SERVICES = ("block-storage", "network", "compute-api", "orchestration", "telemetry")
SMALL_CLOUD = ("--devices", "1", *(f"--without={name}" for name in UNUSED_SERVICES))


@pytest.fixture(scope="module")
def previous(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return export_previous_release(tmp_path_factory.mktemp("previous"))


@pytest.fixture(scope="module")
def following(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return create_next_release(tmp_path_factory.mktemp("next"))


def run(cloud: RunningCloud, *arguments: str, status: int = 0) -> str:
    """Run a command, assert its exit status, and return both of its outputs."""
    result = cloud.run(BIN / "ringstack", *arguments, "--data", cloud.data, check=False)
    assert result.returncode == status, result.stdout + result.stderr
    return result.stderr + result.stdout


def restart(cloud: RunningCloud, source: Path | None) -> str:
    """Restart a node on the release in `source`, or on this release, and return the output."""
    cloud.down()
    cloud.inside = () if source is None else running_from(source)
    return run(cloud, "up", "--detach")


def refusal(cloud: RunningCloud, source: Path | None) -> str:
    """Return the error of a release that must not start a node, and must change no file."""
    cloud.down()
    before = file_contents(cloud.data)
    other = RunningCloud(cloud.data, () if source is None else running_from(source))
    output = run(other, "up", "--detach", status=1)
    assert file_contents(cloud.data) == before
    return output


def image_revision(url: str) -> str:
    async def read() -> str:
        database = Database(url)
        try:
            return (await read_revisions(database, ["image_version"]))["image_version"]
        finally:
            await database.close()

    return asyncio.run(read())


@pytest.mark.skipif(os.geteuid() != 0, reason="creates network namespaces")
def test_rolling_upgrade_under_load_is_linearizable(previous: Path, tmp_path: Path) -> None:
    options = ("--clients", "3", "--seconds", "1", "--json")
    result = subprocess.run(
        [BIN / "ringstack", "check", "linear", "--upgrade-from", previous, *options],
        env=os.environ | {"TMPDIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
        timeout=1200,
    )
    if "does not allow" in result.stderr:
        pytest.skip(result.stderr.strip())
    sys.stdout.write(result.stderr + result.stdout)
    assert result.returncode == 0
    report = json.loads(result.stdout)
    assert (report["verdict"], report["faults: upgrade"]) == ("valid", 3)


def test_single_node_keeps_its_data_and_settings(previous: Path, tmp_path: Path) -> None:
    cloud = RunningCloud(tmp_path / "data", running_from(previous))
    cloud.up(*SMALL_CLOUD)
    try:
        store = contents.s3(cloud.env)
        store.create_bucket(Bucket="kept")
        store.put_object(Bucket="kept", Key="before", Body=b"before")
        (cloud.data / "policy" / "image-settings.json").write_text('{"members_max": 7}')
        output = restart(cloud, None)
        assert output.index("the backup is") < output.index("from format 3 to 4")
        assert f"activating shared format {SHARED_FORMAT_MAX}" in output
        assert store.get_object(Bucket="kept", Key="before")["Body"].read() == b"before"
        assert Installation(cloud.data).config().image.members_max == 7
        assert "has data format 4" in refusal(cloud, previous)
        assert "cannot roll back" in run(cloud, "upgrade", "rollback", status=1)
    finally:
        cloud.end()


def test_rollback_to_the_previous_release_loses_nothing(
    previous: Path, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """A node can go back while the primary node keeps the old shared format active."""
    cloud = RunningCloud(tmp_path / "alpha", running_from(previous))
    beta = RunningCloud(tmp_path / "beta", running_from(previous))
    request.addfinalizer(cloud.end)
    request.addfinalizer(beta.end)
    cloud.up(*SMALL_CLOUD, "--name", "alpha", "--cluster-listen", f"127.0.0.1:{free_ports()}")
    token = json.loads(cloud.command("node", "token", "--json"))
    run(
        beta,
        *("node", "join", token["address"], "--token", token["token"], "--name", "beta"),
        *("--devices", "1", "--cluster-listen", f"127.0.0.1:{free_ports()}"),
        *("--object-port", "0", "--api-port", "0", "--without", "compute"),
    )
    beta.env = json.loads(beta.command("env", "--format", "json"))
    store = contents.s3(beta.env)
    store.create_bucket(Bucket="kept")
    store.put_object(Bucket="kept", Key="before", Body=b"before")
    (beta.data / "policy" / "image-settings.json").write_text('{"members_max": 7}')
    restart(beta, None)
    store.put_object(Bucket="kept", Key="after", Body=b"after", ServerSideEncryption="AES256")
    run(beta, "config", "set", "identity.password_regex", "[a-z]")
    restart(beta, None)
    assert "stop the node first" in run(beta, "upgrade", "rollback", status=1)
    assert "has data format 4" in refusal(beta, previous)

    assert "format 3 again" in run(beta, "upgrade", "rollback")
    for source in (previous, None):
        restart(beta, source)
        for key in ("before", "after"):
            assert store.get_object(Bucket="kept", Key=key)["Body"].read() == key.encode()
        if source is previous:
            rules = json.loads((beta.data / "policy" / "identity-settings.json").read_text())
            assert rules["password_regex"] == "[a-z]"
    assert Installation(beta.data).config().image.members_max == 7

    restart(cloud, None)
    until(lambda: is_active(Installation(beta.data), SHARED_FORMAT_MAX), "the activation")


def test_single_node_migrates_at_once_and_cannot_go_back(following: Path, tmp_path: Path) -> None:
    cloud = RunningCloud(tmp_path / "data")
    cloud.up(*SMALL_CLOUD)
    try:
        formats = (cloud.data / "formats.json").read_bytes()
        output = restart(cloud, following)
        assert output.index("the backup is") < output.index(f"from revision {HEAD} to {NEXT_HEAD}")
        assert f"only to a release with format {NEXT_FORMAT}" in run(cloud, "upgrade", "status")
        assert f"data format {NEXT_FORMAT}" in refusal(cloud, None)
        assert "cannot roll back" in run(cloud, "upgrade", "rollback", status=1)
        (cloud.data / "formats.json").write_bytes(formats)  # As after a restore of the backup.
        assert f"device.json has data format {NEXT_FORMAT}" in refusal(cloud, None)
    finally:
        cloud.end()


def test_shared_database_is_migrated_after_the_last_node(
    following: Path, postgres: PostgresServer, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    url, alpha = postgres.new_database(), RunningCloud(tmp_path / "alpha")
    listen = f"127.0.0.1:{free_ports()}"
    request.addfinalizer(alpha.end)
    alpha.up(*SMALL_CLOUD, "--name", "alpha", "--cluster-listen", listen, "--database", url)
    request.addfinalizer(RunningCloud(tmp_path / "beta").end)
    beta = join(alpha, tmp_path / "beta", "beta")
    beta_env = json.loads(beta.command("env", "--format", "json"))
    store = contents.s3(beta_env)
    store.create_bucket(Bucket="kept")

    waiting = "before the database is migrated (not upgraded: alpha)"
    assert waiting in restart(beta, following)
    assert waiting in run(beta, "status")
    assert waiting in run(beta, "doctor", status=1)
    assert "(not upgraded: alpha)" in run(alpha, "upgrade", "status")
    assert requests.get(beta_env["OS_AUTH_URL"], timeout=30).status_code == 503
    store.put_object(Bucket="kept", Key="waiting", Body=b"waiting")
    contents.admin_client(alpha.env).call("GET", "/image/v2/images")

    assert "is ready" in restart(beta, None), "a rollback is possible until all nodes are upgraded"
    beta.down()
    assert "(not responding: beta)" in restart(alpha, following)
    assert image_revision(url) == HEAD
    assert not list(alpha.data.glob("backup/before-upgrade-*"))

    restart(beta, following)
    until(lambda: image_revision(url) == NEXT_HEAD, "the migration")
    assert len(list(alpha.data.glob("backup/before-upgrade-*"))) == 1
    for cloud in (alpha, beta):
        until(lambda cloud=cloud: all(row["ready"] for row in cloud.processes()), "the APIs")
    contents.admin_client(beta_env).call("GET", "/image/v2/images")
    assert store.get_object(Bucket="kept", Key="waiting")["Body"].read() == b"waiting"
    report = json.loads(alpha.command("upgrade", "status", "--json"))
    assert [node["formats"]["active"] for node in report["nodes"]] == [NEXT_FORMAT] * 2
    assert f"requires shared format {NEXT_FORMAT}" in refusal(beta, None)
