"""Tests of volume backups to another cloud's S3 API, and of restoring them."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support import load_clock
from tests.support.running_cloud import RunningCloud

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def away(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """The cloud that stores the backups."""
    running = RunningCloud(tmp_path_factory.mktemp("away") / "data")
    running.up()
    yield running
    running.end()


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory, away: RunningCloud) -> Iterator[RunningCloud]:
    """The cloud whose volumes are backed up."""
    data = tmp_path_factory.mktemp("home") / "data"
    target = {
        "endpoint": away.env["AWS_ENDPOINT_URL"],
        "bucket": "volumes-of-home",
        "access_key": away.env["AWS_ACCESS_KEY_ID"],
        "secret_key": away.env["AWS_SECRET_ACCESS_KEY"],
        "region": away.env["AWS_DEFAULT_REGION"],
    }
    running = RunningCloud(data)
    running.configure({f"block_storage.backup_target.{name}": target[name] for name in target})
    running.up()
    yield running
    running.end()


def wait_until(seconds: float, condition: Callable[[], bool]) -> bool:
    """Poll until `condition` is true, or return False after `seconds`."""
    deadline, pause = load_clock.now_s() + seconds, threading.Event()
    while not condition():
        if load_clock.now_s() > deadline:
            return False
        pause.wait(0.3)
    return True


def test_backup_to_remote_s3_target_and_restore(
    home: RunningCloud, away: RunningCloud, tmp_path: Path
) -> None:
    """Chunks and manifest go to the remote bucket, and a restore has the same bytes."""

    def run(*words: str | Path) -> str:
        return home.run("openstack", "--os-volume-api-version", "3.70", *words).stdout.strip()

    def wait_until_available(*words: str) -> bool:
        return wait_until(
            60, lambda: run("volume", *words, "-f", "value", "-c", "status") == "available"
        )

    path = tmp_path / "image.raw"
    path.write_bytes(os.urandom(5 << 20))
    format_args = ("--disk-format", "raw", "--container-format", "bare")
    run("image", "create", *format_args, "--file", path, "seed")
    run("volume", "create", "--size", "1", "--image", "seed", "data")
    assert wait_until_available("show", "data")
    run("volume", "backup", "create", "--name", "kept", "data")
    assert wait_until_available("backup", "show", "kept")
    listed = away.run("aws", "s3", "ls", "--recursive", "s3://volumes-of-home").stdout
    assert len(listed.strip().splitlines()) == 3
    backup = run("volume", "backup", "show", "kept", "-f", "value", "-c", "id")
    run("volume", "create", "--backup", backup, "--size", "1", "back")
    assert wait_until_available("show", "back")
    run("image", "create", "--volume", "back", *format_args, "again")
    target = tmp_path / "again.raw"
    assert wait_until(
        60, lambda: run("image", "show", "again", "-f", "value", "-c", "status") == "active"
    )
    run("image", "save", "--file", target, "again")
    assert target.read_bytes()[: 5 << 20] == path.read_bytes()
    run("volume", "backup", "delete", "kept")
    assert wait_until(60, lambda: run("volume", "backup", "list", "-f", "value") == "")
    assert (
        away.run("aws", "s3", "ls", "--recursive", "s3://volumes-of-home", check=False).stdout == ""
    )
