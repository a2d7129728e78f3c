"""Debian with cloud-init, deployed to a lab machine with a SATA disk and an e1000e card."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.images import debian_generic_image
from tests.support.labs.metal_lab import metal_lab

pytestmark = [pytest.mark.slow, pytest.mark.long]
RESULT = "/run/cloud-init/result.json"


@pytest.mark.parametrize("firmware", ["bios", "uefi"])
def test_debian_boots_from_its_disk_and_accepts_the_key(tmp_path: Path, firmware: str) -> None:
    image = debian_generic_image.image()
    with metal_lab(tmp_path) as lab:
        options = ("--hardware=sata", f"--firmware={firmware}", "--disk-gib=2", "--memory-mib=768")
        name = lab.add_machine(*options)
        lab.patch(name, "/automated_clean", value=False)
        lab.make_available(name)
        image_id = json.loads(lab.command("image", "import", str(image), "--json"))["id"]
        lab.patch(name, "/instance_info/image_source", image_id)
        lab.provision(name, "active", configdrive=lab.config_drive())
        lab.wait_for(name, "active")

        def ssh(script: str) -> str:
            return lab.ssh(name, script, user="debian").strip()

        status = json.loads(ssh(f"until [ -e {RESULT} ]; do sleep 1; done; cat {RESULT}"))["v1"]
        assert "ConfigDrive" in status["datasource"]
        assert status["errors"] == []
        assert ssh("lsblk -dno TRAN /dev/sda; findmnt -no SOURCE /").split() == [
            "sata",
            "/dev/sda1",
        ]
        assert ssh("readlink /sys/class/net/e*/device/driver").endswith("/e1000e")
        assert ssh("test -d /sys/firmware/efi && echo uefi || echo bios") == firmware
        assert int(ssh("findmnt --bytes -no SIZE /")) > 1800 << 20
        assert ssh("sudo blkid -L config-2") == "/dev/sda2"
