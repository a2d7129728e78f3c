"""Tests of guests in a cloud whose data directory was moved or copied."""

from __future__ import annotations

import asyncio
import os
import shutil
from pathlib import Path

import pytest

from computed.agent.api_client import with_local_sockets
from computed.agent.libvirtd import Libvirtd
from computed.contract import DesiredHostState, DesiredServer, Disk, Domain
from core.installation import Installation


def test_guests_use_the_volume_sockets_of_their_own_cloud(tmp_path: Path) -> None:
    """The API stored the socket paths when the disks were connected.

    Guests of a copy would otherwise write to the original's disks.
    """
    original, copy = Installation(tmp_path / "a"), Installation(tmp_path / "b")
    local_disk = Disk(
        "v1", "a1", "vda", "a1", unix_socket=str(original.volume_sockets / "0a1b.sock")
    )
    remote_disk = Disk("v2", "a2", "vdb", "a2", host="10.0.0.2", port=10809)
    domain = Domain("s", "instance-1", 64, 1, disks=(local_disk, remote_disk))
    desired = DesiredHostState("1", "host", (DesiredServer("s", domain), DesiredServer("t", None)))
    assert with_local_sockets(desired, original) == desired
    [server, gone] = with_local_sockets(desired, copy).servers
    assert server.domain is not None
    sockets = [disk.unix_socket for disk in server.domain.disks]
    assert sockets == [str(copy.volume_sockets / "0a1b.sock"), ""]
    assert gone.domain is None


@pytest.mark.skipif(os.geteuid() != 0, reason="guests need root")
def test_copied_cloud_discards_the_originals_running_domains(tmp_path: Path) -> None:
    """The copy's monitor sockets are dead.

    That would make libvirt kill the domains that it has recorded as running.
    """
    original, copy = tmp_path / "a", tmp_path / "b"
    status_file = Path("run/qemu/instance-00000001.xml")

    def configure(directory: Path, host_uuid: str) -> bool:
        asyncio.run(Libvirtd(directory, "")._configure(host_uuid))
        return (directory / status_file).exists()

    configure(original, "1")
    (original / status_file).parent.mkdir()
    (original / status_file).write_text("<domstatus state='running' pid='1'/>")
    shutil.copytree(original, copy)
    assert configure(original, "2")
    assert not configure(copy, "2")
    assert (copy / "run").is_dir()
