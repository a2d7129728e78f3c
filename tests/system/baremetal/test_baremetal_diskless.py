"""Lab machines whose root file system is a volume."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.images import debian_image, small_images
from tests.support.labs.engine_cloud import until
from tests.support.labs.metal_lab import MetalLab, metal_lab
from tests.support.running_cloud import kill
from tests.support.tool_install import run

pytestmark = [pytest.mark.slow, pytest.mark.long]
WRITER = "while echo x >>/lines && sync; do echo written >/dev/console; sleep 1; done"


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MetalLab]:
    with metal_lab(tmp_path_factory.mktemp("diskless")) as cloud:
        yield cloud


def boot_from_clone(lab: MetalLab, image: Path, size_gib: int) -> tuple[str, str]:
    """Boot a new machine from a clone of an image. Return the node's name and the volume's ID."""
    name = lab.add_machine("--memory-mib=768")
    lab.patch(name, "/automated_clean", value=False)
    lab.make_available(name)
    image_id = json.loads(lab.command("image", "import", str(image), "--json"))["id"]
    create = ("volume", "create", f"--size={size_gib}", f"--image={image_id}", name)
    volume_id = lab.openstack(*create, "-fvalue", "-cid").strip()
    status = ("volume", "show", volume_id, "-fvalue", "-cstatus")
    until(lambda: lab.openstack(*status).strip() == "available", "the volume")
    lab.openstack(
        *("baremetal", "volume", "target", "create", f"--node={lab.node(name)['uuid']}"),
        *("--type=nbd", "--boot-index=0", f"--volume-id={volume_id}"),
    )
    lab.provision(name, "active", configdrive=lab.config_drive())
    lab.wait_for(name, "active")
    return name, volume_id


def test_machine_survives_a_killed_block_daemon_and_is_fenced(
    lab: MetalLab, tmp_path: Path
) -> None:
    name, volume_id = boot_from_clone(lab, small_images.diskless_root(tmp_path), 1)
    boot_id = lab.ssh(name, "echo before >/before && cat /proc/sys/kernel/random/boot_id")
    kill(lab.pid("blockd"))
    after = "echo after >/after && sync && cat /proc/sys/kernel/random/boot_id"
    assert lab.ssh(name, after) == boot_id

    def acknowledged_writes() -> int:
        return lab.serial_log(name).count("written")

    lab.ssh(name, f"setsid sh -c '{WRITER}' </dev/null >/dev/null 2>&1 &")
    until(acknowledged_writes, "the first write")
    (attachment,) = lab.call("GET", f"/volume/v3/volumes/{volume_id}")["volume"]["attachments"]
    lab.openstack(
        *("--os-volume-api-version=3.54", "volume", "attachment", "delete"),
        attachment["attachment_id"],
    )
    uri, copies = lab.command("volume", "export", volume_id).strip(), []
    writes, refusals = acknowledged_writes(), len(lab.serial_log(name))
    for path in (tmp_path / "first.raw", tmp_path / "second.raw"):
        run("qemu-img", "dd", "bs=1M", "count=64", "-f", "raw", f"if={uri}", f"of={path}")
        copies.append(path.read_bytes())
        until(lambda: "nbdkit" in lab.serial_log(name)[refusals:], "a refused reconnection")  # noqa: B023
        refusals = len(lab.serial_log(name))
    assert copies[0] == copies[1]
    assert acknowledged_writes() == writes

    run("e2fsck", "-p", "-E", "journal_only", path)
    contents = [run("debugfs", "-R", f"cat /{file}", path) for file in ("before", "after", "lines")]
    assert [text.strip() for text in contents[:2]] == ["before", "after"]
    assert contents[2].count("x") >= writes
    lab.provision(name, "deleted")
    lab.wait_for(name, "available")


def test_debian_boots_without_modules_for_the_ramdisk_kernel(lab: MetalLab) -> None:
    name, _ = boot_from_clone(lab, debian_image.image(), 2)

    def ssh(script: str) -> str:
        return lab.ssh(name, script, user="debian").strip()

    result = "/run/cloud-init/result.json"
    status = json.loads(ssh(f"until [ -e {result} ]; do sleep 1; done; cat {result}"))["v1"]
    assert "ConfigDrive" in status["datasource"]
    assert status["errors"] == []
    assert ssh("findmnt -no SOURCE /") == "/dev/nbd0p1"
    assert int(ssh("findmnt --bytes -no SIZE /")) > 1800 << 20
    ssh("sudo modprobe overlay")
    assert (
        ssh("systemctl is-system-running --wait || { networkctl; systemctl --failed; }")
        == "running"
    )
    ssh("sudo systemd-run --on-active=1 systemctl poweroff")
    until(lambda: lab.machines()[name]["power"] == "off", "a clean shutdown", 300)
