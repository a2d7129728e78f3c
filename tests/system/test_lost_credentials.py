"""The machine's owner keeps control even if the admin password or keys are lost."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from tests.support.running_cloud import BIN, RunningCloud

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory):
    running = RunningCloud(tmp_path_factory.mktemp("lost") / "data")
    running.up()
    yield running
    running.end()


def read_env(cloud: RunningCloud, *, typed: str = "") -> tuple[dict[str, str], str]:
    """Return the credentials that `env` prints and its standard error.

    If `typed` is set, first enter it as the password at the prompt of `ringstack password`.
    """
    options = ["--data", str(cloud.data)]
    if typed:
        command = [BIN / "ringstack", "password", "--prompt", *options]
        subprocess.run(command, input=f"{typed}\n{typed}\n", text=True, check=True, timeout=60)
    command = [BIN / "ringstack", "env", "--format", "json", *options]
    result = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    return json.loads(result.stdout), result.stderr


def change_password(cloud: RunningCloud, new: str) -> None:
    old = cloud.env["OS_PASSWORD"]
    options = "--original-password", old, "--password", new
    cloud.run("openstack", "user", "password", "set", *options)


def test_changed_password_does_not_lock_out_local_commands(
    cloud: RunningCloud, tmp_path: Path
) -> None:
    """`env` prints a hint, commands still work, and the password can be entered or reset."""
    change_password(cloud, "changed-in-the-console")
    assert "ringstack password --prompt" in read_env(cloud)[1]
    assert "/console/enter?ticket=" in cloud.command("console")
    assert "all" in cloud.command("usage")
    (tmp_path / "file").write_text("text")
    assert "all data matches" in cloud.command("demo", "--tree", str(tmp_path))

    cloud.env, warnings = read_env(cloud, typed="changed-in-the-console")
    assert (cloud.env["OS_PASSWORD"], warnings) == ("changed-in-the-console", "")
    change_password(cloud, "forgotten")
    cloud.command("password")
    cloud.env, warnings = read_env(cloud)
    assert warnings == ""
    assert "admin" in cloud.run("openstack", "user", "list").stdout


def test_env_follows_a_deleted_key_and_a_renamed_admin(cloud: RunningCloud) -> None:
    """The identity service is the source of truth, and a missing key is recreated."""
    cloud.env, _ = read_env(cloud)
    deleted_key = cloud.env["AWS_ACCESS_KEY_ID"]
    cloud.run("openstack", "ec2", "credentials", "delete", deleted_key)
    cloud.run("openstack", "user", "set", "--name", "boss", cloud.env["OS_USERNAME"])
    cloud.env, warnings = read_env(cloud)
    assert (cloud.env["OS_USERNAME"], warnings) == ("boss", "")
    assert cloud.env["AWS_ACCESS_KEY_ID"] != deleted_key
    cloud.run("aws", "s3", "mb", "s3://again")
    assert "again" in cloud.run("swift", "list").stdout
