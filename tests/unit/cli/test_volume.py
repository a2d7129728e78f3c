"""`ringstack volume` where a device cannot be made."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner

from cli.cloud.init_data_dir import install
from cli.main import main
from cli.services.volume import (
    Attached,
    alive,
    client_of,
    connect,
    devices_of,
    list_attachments,
    loops_of,
    save_attachment,
    shows,
)
from core.auth import keyring
from core.installation import Installation
from core.real import RealEnv
from core.rpc.link import FrameServer
from core.rpc.service_server import ServiceCalls
from tests.support.block_harness import BlockStorageHarness


@pytest.mark.skipif(os.geteuid() != 0, reason="devices are the administrator's")
def test_missing_tools_are_told_before_a_volume_is_taken(tmp_path: Path) -> None:
    """Nothing is asked of the cloud (there is none here), so nothing stays in use."""
    words = ["volume", "attach", "data", "--data", str(tmp_path / "none")]
    result = CliRunner().invoke(main, words, env={"PATH": str(tmp_path)})
    assert result.exit_code == 1
    assert "apt-get install fuse3 libnbd-bin nbdkit" in result.output


def test_a_copied_cloud_leaves_the_devices_of_the_original_alone(tmp_path: Path) -> None:
    """It reaches its own volumes by its own sockets; what the original has attached goes on."""
    original, copy = Installation(tmp_path / "a"), Installation(tmp_path / "b")
    socket = str(original.volume_sockets / "0a1b.sock")
    one = Attached("v", "data", "att", socket, "att", device="/dev/loop9", pid=os.getpid())
    save_attachment(original, one)
    shutil.copytree(original.data, copy.data)
    assert list_attachments(original) == [one]
    [found] = list_attachments(copy)
    assert found.socket == str(copy.volume_sockets / "0a1b.sock")
    assert (found.device, found.pid) == ("", 0)


def test_a_device_that_is_another_volumes_by_now_is_not_taken_for_ours(tmp_path: Path) -> None:
    """After a restart of the machine the kernel's devices and the numbers of processes are given again, in another order."""
    installation = Installation(tmp_path)
    (tmp_path / "nbd0").mkdir()
    shown = tmp_path / "nbd0" / "pid"
    shown.write_text("77\n")
    one = Attached("v", "data", "att", "", "att", device="/dev/nbd0")
    one.client = client_of("/dev/nbd0", tmp_path)
    assert alive(installation, one, tmp_path)
    shown.write_text("78\n")
    assert not alive(installation, one, tmp_path)
    assert devices_of(installation, one) == []
    program = [sys.executable, "-c", "input()", str(tmp_path / "run/attached/other/volume")]
    with subprocess.Popen(program, stdin=subprocess.PIPE) as other:
        assert not shows(other.pid, tmp_path / "run/attached/att")


def test_a_volume_that_was_given_anothers_name_is_not_taken_for_it(tmp_path: Path) -> None:
    """Who makes a file system on the new volume would lose what is on the old one."""
    installation = Installation(tmp_path / "data")
    install(
        installation,
        devices=("1",),
        proxy_count=1,
        listen="127.0.0.1",
        object_port=0,
        api_port=0,
    )
    keyring.create(installation.keys, RealEnv())
    site = BlockStorageHarness(tmp_path)
    site.keyring = keyring.Keyring(installation.keys)
    site.keyring.load()
    calls = ServiceCalls(site.app.handle)
    server = FrameServer(RealEnv(), installation.secrets().cluster_key, calls.handle)
    site.run(server.listen(installation.api_socket))

    def attach(name: str) -> Attached:
        work = partial(connect, installation, name, read_only=False, snapshot=None, at=None)
        made: Attached = site.run(site.loop.run_in_executor(None, work))
        return made

    try:
        old = site.make("volume", name="data", size=1)["id"]
        first = attach("data")
        site.call("PUT", f"/volumes/{old}", {"volume": {"name": "before"}})
        new = site.make("volume", name="data", size=1)["id"]
        assert attach(old).attachment_id == first.attachment_id
        assert (first.volume_id, attach("data").volume_id) == (old, new)
        assert site.status("volume", new) == "in-use"
    finally:
        server.close()
        site.close()


@pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="needs loop devices")
def test_a_device_is_found_whatever_its_directory_is_called(tmp_path: Path) -> None:
    """One that is not would be detached while it is mounted, and stay for ever."""
    (tmp_path / "my cloud ä/mount").mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path / "my cloud ä")
    file = tmp_path / "my cloud ä/mount/volume"
    file.write_bytes(bytes(4096))
    device = subprocess.check_output(["losetup", "-f", "--show", file], text=True).strip()
    try:
        assert loops_of(file) == loops_of(tmp_path / "link/mount/volume") == [device]
        assert loops_of(tmp_path / "my") == []
        file.unlink()
        assert loops_of(file) == [device]
    finally:
        subprocess.run(["losetup", "-d", device], check=True)
