"""Whoever owns the machine owns the cloud, whatever has become of its administrator's password and keys."""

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


def printed(cloud: RunningCloud, *, typed: str = "") -> tuple[dict[str, str], str]:
    """What `env` prints, after `password --ask` if something is typed there, and what it says beside it."""
    options = ["--data", str(cloud.data)]
    if typed:
        command = [BIN / "ringstack", "password", "--ask", *options]
        subprocess.run(command, input=f"{typed}\n{typed}\n", text=True, check=True, timeout=60)
    command = [BIN / "ringstack", "env", "--format", "json", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    return json.loads(done.stdout), done.stderr


def change_password(cloud: RunningCloud, new: str) -> None:
    old = cloud.env["OS_PASSWORD"]
    options = "--original-password", old, "--password", new
    cloud.run("openstack", "user", "password", "set", *options)


def test_a_changed_password_closes_nothing_on_the_machine(
    cloud: RunningCloud, tmp_path: Path
) -> None:
    """`env` says so and what to do; commands go on; the password is made known again, or made anew."""
    change_password(cloud, "changed-in-the-console")
    assert "ringstack password --ask" in printed(cloud)[1]
    assert "/console/enter?ticket=" in cloud.command("console")
    assert "all" in cloud.command("usage")
    (tmp_path / "file").write_text("text")
    assert "every byte is the same" in cloud.command("demo", "--tree", str(tmp_path))

    cloud.env, said = printed(cloud, typed="changed-in-the-console")
    assert (cloud.env["OS_PASSWORD"], said) == ("changed-in-the-console", "")
    change_password(cloud, "forgotten")
    cloud.command("password")
    cloud.env, said = printed(cloud)
    assert said == ""
    assert "admin" in cloud.run("openstack", "user", "list").stdout


def test_a_removed_key_and_another_name_are_followed(cloud: RunningCloud) -> None:
    """Their owner is the identity service; who has no key left gets one."""
    cloud.env, _ = printed(cloud)
    gone = cloud.env["AWS_ACCESS_KEY_ID"]
    cloud.run("openstack", "ec2", "credentials", "delete", gone)
    cloud.run("openstack", "user", "set", "--name", "boss", cloud.env["OS_USERNAME"])
    cloud.env, said = printed(cloud)
    assert (cloud.env["OS_USERNAME"], said) == ("boss", "")
    assert cloud.env["AWS_ACCESS_KEY_ID"] != gone
    cloud.run("aws", "s3", "mb", "s3://again")
    assert "again" in cloud.run("swift", "list").stdout
