"""Tests that standard clients round-trip a real tree, even while daemons are killed."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from tests.support import tool_install
from tests.support.running_cloud import Killer, RunningCloud, differences

pytestmark = pytest.mark.slow


def file_count(root: Path) -> int:
    return sum(path.is_file() for path in root.rglob("*"))


def write_rclone_config(cloud: RunningCloud, directory: Path) -> Path:
    env = cloud.env
    path = directory / "rclone.conf"
    path.write_text(
        "[s3]\ntype = s3\nprovider = Other\naccess_key_id = "
        f"{env['AWS_ACCESS_KEY_ID']}\nsecret_access_key = "
        f"{env['AWS_SECRET_ACCESS_KEY']}\nendpoint = "
        f"{env['AWS_ENDPOINT_URL']}\n[swift]\ntype = swift\nuser = "
        f"{env['ST_USER']}\nkey = {env['ST_KEY']}\nauth = {env['ST_AUTH']}\n"
    )
    return path


@pytest.fixture(scope="module")
def synced(cloud: RunningCloud, tree: Path) -> RunningCloud:
    """A cloud where `aws s3 sync` stored the tree in `synced` amid daemon kills."""
    cloud.run("aws", "s3", "mb", "s3://synced")
    with Killer(cloud, seed=1) as killer:
        cloud.run("aws", "s3", "sync", tree, "s3://synced", "--only-show-errors")
        while len(killer.killed) < 3:  # A fast machine finishes the first upload too early.
            assert killer.is_alive()
            cloud.run("aws", "s3", "cp", "--recursive", tree, "s3://synced", "--only-show-errors")
    return cloud


def test_awscli_syncs_a_tree_both_ways_while_daemons_are_killed(
    synced: RunningCloud, tree: Path, tmp_path: Path
) -> None:
    """Every acknowledged object reads back intact; the client at most had to retry."""
    back = tmp_path / "back"
    synced.run("aws", "s3", "sync", "s3://synced", back, "--only-show-errors")
    assert differences(tree, back) == []


def test_data_survives_kill_of_all_processes(synced: RunningCloud, tree: Path) -> None:
    """After SIGKILL of all processes and a restart, Swift returns the tree intact."""
    cloud = synced
    cloud.kill_everything()
    cloud.up()
    config = write_rclone_config(cloud, cloud.data.parent)
    result = cloud.run(
        "rclone", "--config", config, "check", "--download", tree, "swift:synced", "--one-way"
    )
    assert f"{file_count(tree)} matching files" in result.stderr


def test_deleted_index_is_rebuilt_from_log(synced: RunningCloud) -> None:
    """Without the LMDB directories, a restart gives the same listing."""
    cloud = synced
    listing = ("aws", "s3api", "list-objects-v2", "--bucket", "synced", "--output", "json")
    before = json.loads(cloud.run(*listing).stdout)["Contents"]
    cloud.down()
    for index in cloud.data.glob("devices/*/index"):
        shutil.rmtree(index)
    cloud.up()
    assert json.loads(cloud.run(*listing).stdout)["Contents"] == before


@pytest.mark.long
def test_rclone_copies_through_both_apis(cloud: RunningCloud, small_tree: Path) -> None:
    """A tree written through Swift downloads identically through S3."""
    config = write_rclone_config(cloud, cloud.data.parent)
    rclone = ("rclone", "--config", config, "--transfers", "8", "--checkers", "16")
    cloud.run(*rclone, "copy", small_tree, "swift:rcloned")
    result = cloud.run(*rclone, "check", "--download", small_tree, "s3:rcloned")
    assert f"{file_count(small_tree)} matching files" in result.stderr
    cloud.run(*rclone, "copy", "s3:rcloned/share", "s3:rcloned-again/share")
    cloud.run(*rclone, "check", small_tree / "share", "swift:rcloned-again/share")
    assert "rcloned-again" in cloud.run(*rclone, "lsd", ":swift,env_auth:").stdout


def test_awscli_uses_multipart_for_large_files(cloud: RunningCloud, tmp_path: Path) -> None:
    """A 40 MB file is uploaded in parts and downloads intact."""
    source = tmp_path / "large.bin"
    source.write_bytes(bytes(range(256)) * 160_000)
    cloud.run("aws", "s3", "mb", "s3://parts")
    cloud.run("aws", "s3", "cp", source, "s3://parts/large.bin", "--only-show-errors")
    head = json.loads(
        cloud.run("aws", "s3api", "head-object", "--bucket", "parts", "--key", "large.bin").stdout
    )
    assert head["ETag"].endswith('-5"')
    cloud.run("aws", "s3", "cp", "s3://parts/large.bin", tmp_path / "back.bin")
    assert (tmp_path / "back.bin").read_bytes() == source.read_bytes()


@pytest.mark.long
def test_s3cmd_stores_and_returns_a_tree(cloud: RunningCloud, tree: Path, tmp_path: Path) -> None:
    """s3cmd has its own request signer and integrity checks.

    The test uses the first 400 entries of the tree.
    """
    env = cloud.env
    host = env["AWS_ENDPOINT_URL"].removeprefix("http://")
    config = tmp_path / "s3cfg"
    config.write_text(
        f"[default]\naccess_key = {env['AWS_ACCESS_KEY_ID']}\n"
        f"secret_key = {env['AWS_SECRET_ACCESS_KEY']}\nhost_base = {host}\n"
        f"host_bucket = {host}\nuse_https = False\n"
    )
    subtree = tmp_path / "part"
    for path in sorted(tree.rglob("*"))[:400]:
        if path.is_file():
            (subtree / path.relative_to(tree)).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, subtree / path.relative_to(tree))
    s3cmd = ("s3cmd", "-c", config, "--no-progress", "-q")
    cloud.run(*s3cmd, "mb", "s3://s3cmd")
    cloud.run(*s3cmd, "sync", f"{subtree}/", "s3://s3cmd/")
    cloud.run(*s3cmd, "sync", "s3://s3cmd/", f"{tmp_path}/back/")
    assert differences(subtree, tmp_path / "back") == []


def test_the_swift_client_uploads_in_segments(cloud: RunningCloud, tmp_path: Path) -> None:
    """A segmented upload is a static large object, which S3 reads as one object."""
    source = tmp_path / "big.bin"
    source.write_bytes(bytes(range(251)) * 120_000)
    cloud.run("swift", "upload", "-S", "8000000", "segmented", "big.bin", cwd=tmp_path)
    cloud.run("swift", "download", "segmented", "big.bin", "-o", tmp_path / "swift.bin")
    assert (tmp_path / "swift.bin").read_bytes() == source.read_bytes()
    cloud.run("aws", "s3", "cp", "s3://segmented/big.bin", tmp_path / "s3.bin")
    assert (tmp_path / "s3.bin").read_bytes() == source.read_bytes()


@pytest.mark.long
def test_the_swift_client_uploads_a_tree(
    cloud: RunningCloud, small_tree: Path, tmp_path: Path
) -> None:
    """A directory round-trips through `swift upload` and `swift download`."""
    subtree = next(path for path in sorted(small_tree.iterdir()) if path.is_dir())
    cloud.run("swift", "--quiet", "upload", "treed", subtree.name, cwd=small_tree)
    cloud.run("swift", "--quiet", "download", "treed", "-D", tmp_path / "back")
    assert differences(subtree, tmp_path / "back" / subtree.name) == []


def install_restic() -> str:
    """Return the path of restic, installing it from Debian if it is missing."""
    tool_install.debian(lambda: set() if shutil.which("restic") else {"restic"})
    path = shutil.which("restic")
    assert path is not None
    return path


@pytest.mark.long
def test_restic_backs_up_and_checks_every_byte(
    cloud: RunningCloud, tree: Path, tmp_path: Path
) -> None:
    """Runs init, backup, `check --read-data` and restore, killing daemons during backup."""
    program = install_restic()
    cloud.env["RESTIC_PASSWORD"] = "a test's password"
    cloud.env["RESTIC_REPOSITORY"] = f"s3:{cloud.env['AWS_ENDPOINT_URL']}/restic"
    cloud.run(program, "init")
    with Killer(cloud, seed=2):
        cloud.run(program, "backup", tree)
    cloud.run(program, "check", "--read-data")
    cloud.run(program, "restore", "latest", "--target", tmp_path / "back")
    assert differences(tree, tmp_path / "back" / tree.relative_to("/")) == []
