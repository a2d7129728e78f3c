"""The deploy ramdisk in QEMU, with a minimal boot server instead of a cloud."""

from __future__ import annotations

import hashlib
import http.server
import json
import queue
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from computed.agent.domain_xml import OVMF
from ringstack.image_builder import image as guest_image
from ringstack.image_builder.ramdisk import ensure_ramdisk
from ringstack.machine.privileges import find_system_tools
from ringstack.services.baremetal import ramdisk_protocol as protocol
from ringstack.services.baremetal.ramdisk_protocol import GIB, MIB, Inventory, Result
from tests.support import tool_install
from tests.support.tool_install import run

pytestmark = [pytest.mark.slow, pytest.mark.long]
TIMEOUT_S = 600
MAC = "52:54:00:12:00:02"
CONFIG_DRIVE = b"config drive" * 1000
SATA = "ide-hd,bus=ide.0,serial=sata-1,wwn=0x5000c50015ea71ad"
VIRTIO = "virtio-blk-pci,serial=virtio-1"
NVME = "nvme,serial=nvme-1"


class Machine:
    """An emulated machine and its boot server, which fails each request the first time."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.console = directory, directory / "console.log"
        self.files = {"configdrive": CONFIG_DRIVE}
        self.inventory: Inventory = {}
        self.options: list[str] = []
        self._results: queue.Queue[Result] = queue.Queue()
        self._seen_paths: set[str] = set()

    def add_disk(self, device: str, size: int, drive_options: str = "") -> Path:
        """Add a disk that has old data at its start, middle and end."""
        path = self.directory / f"disk{len(self.options)}"
        with path.open("wb") as file:
            for offset in (0, size // 2, size - 8):
                file.seek(offset)
                file.write(b"old data")
        drive = f"file={path},format=raw,if=none,id={path.name},cache=unsafe{drive_options}"
        self.options += ["-drive", drive, "-device", f"{device},drive={path.name}"]
        return path

    def use_uefi(self) -> None:
        variables = shutil.copy(OVMF.variables, self.directory / "OVMF_VARS.fd")
        self.options += ["-drive", f"if=pflash,format=raw,readonly=on,file={OVMF.code}"]
        self.options += ["-drive", f"if=pflash,format=raw,file={variables}"]

    def run(self, task: Callable[[Inventory], str], card: str = "e1000e") -> Result:
        """Boot the ramdisk from the second network card, and return the task's result."""
        self._task = task
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        threading.Thread(target=server.serve_forever, daemon=True).start()
        kernel, initramfs = ensure_ramdisk(print)
        arguments = protocol.kernel_command_line(f"http://10.0.2.2:{server.server_port}/t", MAC)
        command = ["qemu-system-x86_64", "-M", "q35", "-m", "512", "-nodefaults", *self.options]
        command += ["-display", "none", "-serial", f"file:{self.console}", "-append", arguments]
        command += ["-kernel", str(kernel), "-initrd", str(initramfs)]
        command += ["-device", "virtio-net-pci,romfile=", "-netdev", "user,id=boot,ipv6=off"]
        command += ["-device", f"{card},netdev=boot,mac={MAC},romfile="]
        with subprocess.Popen(command) as qemu:
            try:
                return self._results.get(timeout=TIMEOUT_S)
            finally:
                qemu.kill()
                server.shutdown()
                server.server_close()
                print(self.console.read_text(errors="replace"))

    def _respond(self, name: str, body: bytes) -> tuple[int, bytes, int]:
        is_first = name not in self._seen_paths
        self._seen_paths.add(name)
        if name in self.files:
            data = self.files[name]
            return 200, data[: len(data) // 2] if is_first else data, len(data)
        if is_first:
            return 503, b"", 0
        response = b""
        if name == "task":
            self.inventory = protocol.parse_inventory(body)
            response = self._task(self.inventory).encode()
        elif name == "result":
            self._results.put(protocol.parse_result(body))
        return 200, response, len(response)

    def _handler(self) -> type[http.server.BaseHTTPRequestHandler]:
        respond = self._respond

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                status, data, length = respond(self.path.removeprefix("/t/"), body)
                self.send_response(status)
                self.send_header("Content-Length", str(length))
                self.end_headers()
                self.wfile.write(data)

            def do_POST(self) -> None:
                self.do_GET()

        return Handler


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    find_system_tools()
    tool_install.debian(lambda: set() if Path(OVMF.code).exists() else {"ovmf"})
    with tool_install.install_lock():
        guest_image.install_tools()
        ensure_ramdisk(print)
    yield Machine(tmp_path)
    for path in tmp_path.glob("disk*"):
        path.unlink()


def gpt_image(directory: Path) -> bytes:
    """Return a disk with an EFI system partition whose loader needs a boot entry."""
    path, partition = directory / "gpt", f"{directory / 'gpt'}@@1M"
    run("truncate", "-s", "8M", path)
    subprocess.run(["sfdisk", "-q", path], input=b"label: gpt\n1MiB,4MiB,uefi\n", check=True)
    run("mformat", "-i", partition, "-T", "8192", "::")
    run("mmd", "-i", partition, "::/EFI", "::/EFI/debian")
    run("mcopy", "-i", partition, __file__, "::/EFI/debian/grubx64.efi")
    return path.read_bytes()


def deploy(machine: Machine, data: bytes, checksum: str | None, card: str, **hints: str) -> Result:
    machine.files["image"] = data
    sizes = (len(data), checksum, len(CONFIG_DRIVE))
    return machine.run(lambda inventory: protocol.deploy_task(inventory, hints, *sizes), card)


def check_config_drive(disk: Path) -> dict[str, Any]:
    """Check that the config drive is the last partition and ends the disk; return the table."""
    table: dict[str, Any] = json.loads(run("sfdisk", "--json", disk))["partitiontable"]
    offset = table["partitions"][-1]["start"] * 512
    assert offset == disk.stat().st_size - 2 * MIB
    with disk.open("rb") as file:
        file.seek(offset)
        assert file.read(len(CONFIG_DRIVE)) == CONFIG_DRIVE
    return table


def test_bios_machine_with_sata_and_e1000e_is_inspected_and_deployed(machine: Machine) -> None:
    disk, other_disk = machine.add_disk(SATA, GIB), machine.add_disk(NVME, 128 * MIB)
    data = guest_image.ensure_image().read_bytes()
    assert deploy(machine, data, None, "e1000e", serial="sata-1") == Result("deploy", None)
    assert len(check_config_drive(disk)["partitions"]) == 3
    with disk.open("rb") as file:
        assert file.read(len(data))[512:] == data[512:]
    assert other_disk.read_bytes().count(b"old data") == 3

    inventory = machine.inventory
    assert inventory["boot"] == {"current_boot_mode": "bios", "pxe_interface": MAC}
    assert (inventory["cpu"]["count"], inventory["memory"]["physical_mb"]) == (1, 512)
    assert inventory["system_vendor"]["manufacturer"] == "QEMU"
    nvme, sata = inventory["disks"]
    assert (nvme["serial"], nvme["size"], nvme["rotational"]) == ("nvme-1", 128 * MIB, False)
    assert (sata["wwn"], sata["model"]) == ("0x5000c50015ea71ad", "QEMU HARDDISK")
    assert sata["by_path"] == "/dev/disk/by-path/pci-0000:00:1f.2-ata-1"
    addresses = {card["driver"]: card["ipv4_address"] for card in inventory["interfaces"]}
    assert addresses == {"virtio_net": None, "e1000e": "10.0.2.15"}


def test_uefi_machine_gets_a_relocated_gpt_and_a_boot_entry(machine: Machine) -> None:
    disk, data = machine.add_disk(VIRTIO, 3 << 40), gpt_image(machine.directory)
    machine.use_uefi()
    checksum = hashlib.sha512(data).hexdigest()
    assert deploy(machine, data, checksum, "virtio-net-pci") == Result("deploy", None)
    assert machine.inventory["boot"]["current_boot_mode"] == "uefi"
    assert check_config_drive(disk)["lastlba"] == disk.stat().st_size // 512 - 34
    assert "No errors detected" in run("sfdisk", "--verify", disk)
    variables = (machine.directory / "OVMF_VARS.fd").read_bytes()
    assert "\\EFI\\debian\\grubx64.efi".encode("utf-16-le") in variables


@pytest.mark.parametrize(
    ("checksum", "reason"), [("0" * 64, "sha256 checksum"), (None, "no boot code")]
)
def test_unusable_image_fails_with_a_reason(
    machine: Machine, checksum: str | None, reason: str
) -> None:
    machine.add_disk(VIRTIO, 64 * MIB)
    result = deploy(machine, gpt_image(machine.directory), checksum, "virtio-net-pci")
    assert reason in (result.error or "")


def test_image_without_the_disk_driver_fails_with_a_reason(machine: Machine) -> None:
    root, path = machine.directory / "root", machine.directory / "image"
    (root / "lib/modules/cloud").mkdir(parents=True)
    (root / "lib/modules/cloud/modules.dep").write_text("kernel/drivers/block/virtio_blk.ko:\n")
    run("truncate", "-s", "9M", path)
    subprocess.run(["sfdisk", "-q", path], input=b"1MiB,8MiB\n", check=True)
    run("mke2fs", "-qF", "-t", "ext4", "-E", f"offset={MIB}", "-d", root, path, "8M")
    machine.add_disk(SATA, 64 * MIB)
    assert "has no ahci driver" in (deploy(machine, path.read_bytes(), None, "e1000e").error or "")


def test_erase_overwrites_disks_that_ignore_discard(machine: Machine) -> None:
    disks = [
        machine.add_disk(SATA, 64 * MIB, ",discard=ignore"),
        machine.add_disk(VIRTIO, 64 * MIB, ",discard=unmap"),
        machine.add_disk(NVME, 64 * MIB + 512),
    ]
    assert machine.run(lambda _: protocol.erase_task()) == Result("erase", None)
    assert not any(disk.read_bytes().strip(b"\0") for disk in disks)
    console = machine.console.read_text(errors="replace")
    assert "overwriting /dev/sda" in console
    assert "discarded /dev/vda" in console


def test_erase_fails_if_one_disk_cannot_be_written(machine: Machine) -> None:
    machine.add_disk(SATA, 64 * MIB)
    machine.add_disk(VIRTIO, 64 * MIB, ",readonly=on")
    error = machine.run(lambda _: protocol.erase_task()).error
    assert error == "Could not erase /dev/vda: it is read-only."
