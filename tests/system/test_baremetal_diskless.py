"""A lab machine whose root file system is on a ring volume."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from tests.support import debian_generic_image
from tests.support.engine_cloud import until
from tests.support.metal_lab import MetalLab, metal_lab
from tests.support.running_cloud import kill, wait_for_exit

pytestmark = [pytest.mark.slow, pytest.mark.long]
# The ticks use only shell built-ins, so they continue while the root file system hangs.
WRITER = """exec >/dev/ttyS0 3<> <(:)
while :; do echo @tick; read -t 1 -u 3; done &
while :; do dd if=/dev/urandom of=/marker bs=4k count=1 conv=fsync && echo @synced; read -t 1 -u 3
done"""


def wait_for_lines(lab: MetalLab, name: str, word: str, count: int) -> None:
    target = lab.serial_log(name).count(word) + count
    until(lambda: lab.serial_log(name).count(word) >= target, f"{count} more {word} lines", 300)


def test_machine_survives_the_block_daemon_and_is_fenced(tmp_path: Path) -> None:
    image, value = debian_generic_image.image(), ("-f", "value", "-c", "id")
    with metal_lab(tmp_path) as lab:
        name = lab.add_machine("--memory-mib=768")
        lab.patch(name, "/automated_clean", False)
        lab.make_available(name)
        lab.openstack("image", "create", "--disk-format=raw", "--file", image, "debian")
        volume_id = lab.openstack("volume", "create", "--image=debian", "--size=3", "root", *value)
        volume_id = volume_id.strip()
        status = ("volume", "show", volume_id, "-f", "value", "-c", "status")
        until(lambda: lab.openstack(*status).strip() == "available", "the root volume", 300)
        target = {"node_uuid": lab.node(name)["uuid"], "volume_type": "nbd", "boot_index": 0}
        lab.call("POST", "/baremetal/v1/volume/targets", target | {"volume_id": volume_id})
        lab.provision(name, "active", configdrive=lab.config_drive())
        lab.wait_for(name, "active")
        assert lab.ssh(name, "findmnt -no SOURCE /", user="debian").startswith("/dev/nbd0")
        lab.ssh(name, f"sudo systemd-run bash -c {shlex.quote(WRITER)}", user="debian")
        wait_for_lines(lab, name, "@synced", 1)

        kill(daemon := lab.pid("block"))
        wait_for_exit(daemon)
        wait_for_lines(lab, name, "@synced", 3)

        attachments = ("--os-volume-api-version=3.54", "volume", "attachment")
        attachment_id = lab.openstack(*attachments, "list", "-f", "value", "-c", "ID").strip()
        lab.openstack(*attachments, "delete", attachment_id)
        flavor = lab.openstack("flavor", "list", "-f", "value", "-c", "ID").split()[0]
        server = ("--image=guest", f"--flavor={flavor}", "--network=private", "--wait", "other")
        lab.openstack("server", "create", *server)
        lab.openstack("server", "add", "volume", "other", volume_id)
        until(lambda: lab.openstack(*status).strip() == "in-use", "the new attachment", 300)
        synced = lab.serial_log(name).count("@synced")
        wait_for_lines(lab, name, "@tick", 30)
        assert lab.serial_log(name).count("@synced") == synced
