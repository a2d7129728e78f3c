"""Tests of `ringstack volume` that need no attached block device."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner

from core.auth import keyring
from core.installation import Installation
from core.real import RealEnv
from core.rpc.link import FrameServer
from core.rpc.service_server import ServiceCalls
from ringstack.cli.main import main
from ringstack.cli.services.volume import ensure_attachment
from ringstack.machine.init_data_dir import install
from ringstack.machine.volume_attachment import (
    LocalAttachment,
    client_of,
    devices_of,
    is_alive,
    is_nbdfuse_for,
    list_attachments,
    loop_devices_of,
    save_attachment,
)
from tests.support.services.block_harness import BlockStorageHarness


@pytest.mark.skipif(os.geteuid() != 0, reason="devices are the administrator's")
def test_missing_tools_are_reported_before_attaching(tmp_path: Path) -> None:
    """The check precedes any API call, so no volume is left in use."""
    arguments = ["volume", "attach", "data", "--data", str(tmp_path / "none")]
    result = CliRunner().invoke(main, arguments, env={"PATH": str(tmp_path)})
    assert result.exit_code == 1
    assert "apt-get install fuse3 libnbd-bin nbdkit" in result.output


def test_copied_cloud_does_not_use_the_originals_devices(tmp_path: Path) -> None:
    """The copy uses its own sockets, and the original's attachments are unaffected."""
    original, copy = Installation(tmp_path / "a"), Installation(tmp_path / "b")
    socket = str(original.volume_sockets / "0a1b.sock")
    attached = LocalAttachment(
        "v", "data", "att", socket, "att", device="/dev/loop9", pid=os.getpid()
    )
    save_attachment(original, attached)
    shutil.copytree(original.data, copy.data)
    assert list_attachments(original) == [attached]
    [copied] = list_attachments(copy)
    assert copied.socket == str(copy.volume_sockets / "0a1b.sock")
    assert (copied.device, copied.pid) == ("", 0)


def test_reused_device_or_pid_is_not_mistaken_for_the_attachment(tmp_path: Path) -> None:
    """After a reboot, device names and PIDs are reassigned in a different order."""
    installation = Installation(tmp_path)
    (tmp_path / "nbd0").mkdir()
    pid_file = tmp_path / "nbd0" / "pid"
    pid_file.write_text("77\n")
    attached = LocalAttachment("v", "data", "att", "", "att", device="/dev/nbd0")
    attached.client = client_of("/dev/nbd0", tmp_path)
    assert is_alive(installation, attached, tmp_path)
    pid_file.write_text("78\n")
    assert not is_alive(installation, attached, tmp_path)
    assert devices_of(installation, attached) == []
    program = [sys.executable, "-c", "input()", str(tmp_path / "run/attached/other/volume")]
    with subprocess.Popen(program, stdin=subprocess.PIPE) as other:
        assert not is_nbdfuse_for(other.pid, tmp_path / "run/attached/att")


def test_reused_volume_name_resolves_to_the_new_volume(tmp_path: Path) -> None:
    """Formatting the new volume would otherwise destroy the old one's data."""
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
    harness = BlockStorageHarness(tmp_path)
    harness.keyring = keyring.Keyring(installation.keys)
    harness.keyring.load()
    calls = ServiceCalls(harness.app.handle)
    server = FrameServer(RealEnv(), installation.secrets().cluster_key, calls.handle)
    harness.run(server.listen(installation.api_socket))

    def attach(name: str) -> LocalAttachment:
        work = partial(
            ensure_attachment, installation, name, read_only=False, snapshot=None, at=None
        )
        attached: LocalAttachment = harness.run(harness.loop.run_in_executor(None, work))
        return attached

    try:
        old = harness.create("volume", name="data", size=1)["id"]
        first = attach("data")
        harness.call("PUT", f"/volumes/{old}", {"volume": {"name": "before"}})
        new = harness.create("volume", name="data", size=1)["id"]
        assert attach(old).attachment_id == first.attachment_id
        assert (first.volume_id, attach("data").volume_id) == (old, new)
        assert harness.status("volume", new) == "in-use"
    finally:
        server.close()
        harness.close()


@pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="needs loop devices")
def test_loop_device_is_found_for_any_directory_name(tmp_path: Path) -> None:
    """A device that is not found would be detached while mounted, and then leak."""
    (tmp_path / "my cloud ä/mount").mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path / "my cloud ä")
    file = tmp_path / "my cloud ä/mount/volume"
    file.write_bytes(bytes(4096))
    device = subprocess.check_output(["losetup", "-f", "--show", file], text=True).strip()
    try:
        assert loop_devices_of(file) == loop_devices_of(tmp_path / "link/mount/volume") == [device]
        assert loop_devices_of(tmp_path / "my") == []
        file.unlink()
        assert loop_devices_of(file) == [device]
    finally:
        subprocess.run(["losetup", "-d", device], check=True)
