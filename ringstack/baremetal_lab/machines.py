"""The lab's emulated machines: QEMU guests of a libvirtd of their own, with their controllers.

All files are in `DATA/lab`. The machines run in the cloud's host namespace, and join the bridge of
the lab's network directly. The lab therefore changes no setting and adds no interface of its own.

`python -m ringstack.baremetal_lab.machines DIRECTORY` powers the lab off when the cloud stops.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import shutil
import socket
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from xml.sax.saxutils import escape, quoteattr

import msgspec

from computed.agent import libvirt_loader
from computed.agent.acceleration import detect_accelerator
from computed.agent.domain_xml import OVMF, contained, is_contained
from computed.agent.libvirtd import Libvirtd
from core.errors import Unavailable
from core.real import write_durably
from ringstack.baremetal_lab import emulators

REDFISH, IPMI = "redfish", "ipmi"
CONTROLLERS = "controllers"
# The disk's device name and bus, and the network card's model.
HARDWARE = {"virtio": ("vda", "virtio", "virtio"), "sata": ("sda", "sata", "e1000e")}
PROCESSORS = {
    "kvm": "<cpu mode='host-passthrough'/>",
    # Five-level paging is expensive under software emulation.
    "qemu": "<cpu mode='maximum' check='none'><feature policy='disable' name='la57'/></cpu>",
}


class Model(msgspec.Struct, frozen=True):
    """The properties of a machine that the user chooses."""

    driver: str
    firmware: str
    hardware: str
    disk_gib: int
    memory_mib: int


class Machine(msgspec.Struct, frozen=True):
    """A lab machine. `port` and `password` belong to its controller."""

    name: str
    uuid: str
    mac: str
    port: int
    password: str
    model: Model

    @property
    def emulator(self) -> str:
        """The name of the controller's process. All Redfish machines share one."""
        return REDFISH if self.model.driver == REDFISH else self.name

    def driver_info(self) -> dict[str, str]:
        """Return the `driver_info` fields with which a node reaches the controller."""
        if self.model.driver == REDFISH:
            location = {
                "address": f"http://{emulators.ADDRESS}:{self.port}",
                "system_id": f"/redfish/v1/Systems/{self.uuid}",
            }
        else:  # virtualbmc implements only cipher suite 3.
            location = {"address": emulators.ADDRESS, "port": str(self.port), "cipher_suite": "3"}
        fields = {**location, "username": emulators.USER, "password": self.password}
        return {f"{self.model.driver}_{key}": value for key, value in fields.items()}


class Lab:
    """The machines in one directory. Its methods require root, and raise Unavailable."""

    def __init__(self, directory: Path, namespace: str = "") -> None:
        self.directory = directory
        self._record = directory / "machines.json"
        self._libvirtd = Libvirtd(directory, namespace)
        self.emulators = emulators.Emulators(directory / CONTROLLERS, self._libvirtd.uri)

    def machines(self) -> list[Machine]:
        """Return the machines, in the order of their creation."""
        if not self._record.exists():
            return []
        return msgspec.json.decode(self._record.read_bytes(), type=list[Machine])

    def disk(self, machine: Machine) -> Path:
        """Return the path of a machine's disk, a sparse raw file."""
        return self.directory / f"{machine.name}.raw"

    def console_log(self, machine: Machine) -> Path:
        """Return the path of the output of a machine's serial port."""
        return self.directory / f"{machine.name}.log"

    def add(self, model: Model) -> None:
        """Record a new machine and create its disk. `start` defines it in libvirt."""
        machines = self.machines()
        kind = socket.SOCK_STREAM if model.driver == REDFISH else socket.SOCK_DGRAM
        port, password = emulators.free_port(kind), secrets.token_hex(8)
        for other in machines:
            if other.model.driver == model.driver == REDFISH:
                port, password = other.port, other.password
        mac = f"52:54:00:{secrets.token_bytes(3).hex(':')}"
        machine = Machine(f"lab-{len(machines) + 1}", str(uuid.uuid4()), mac, port, password, model)
        self.directory.mkdir(mode=0o700, exist_ok=True)
        with self.disk(machine).open("wb") as disk:
            disk.truncate(model.disk_gib << 30)
        write_durably(self._record, msgspec.json.encode([*machines, machine]))

    def start(self, bridge: str) -> None:
        """Start libvirtd and the controllers, and connect the machines to `bridge`.

        The power state of a machine does not change.
        """
        machines = self.machines()
        (self.directory / CONTROLLERS).mkdir(exist_ok=True)
        (self.directory / CONTROLLERS).chmod(0o700)  # The machines can enter the lab's directory.
        asyncio.run(self._libvirtd.start(machines[0].uuid))
        accelerator = asyncio.run(detect_accelerator())
        with self._connect() as connection:
            # sushy-emulator stores virtual media in this pool.
            if "default" not in connection.listStoragePools():
                media = self.directory / "media"
                media.mkdir(exist_ok=True)
                media.chmod(0o711)
                target = f"<target><path>{escape(str(media))}</path></target>"
                connection.storagePoolCreateXML(
                    f"<pool type='dir'><name>default</name>{target}</pool>"
                )
            # A definition holds the boot device, so only a new network replaces it.
            inactive = libvirt_loader.load().VIR_DOMAIN_XML_INACTIVE
            domains = {
                domain.name(): domain.XMLDesc(inactive) for domain in connection.listAllDomains()
            }
            for machine in machines:
                xml = domains.get(machine.name, "")
                if bridge not in xml:
                    xml = self._domain_xml(machine, accelerator, bridge)
                if not is_contained(xml):
                    self.disk(machine).chmod(0o600)
                    connection.defineXML(contained(xml))
        for machine in machines:
            is_redfish = machine.model.driver == REDFISH
            start = self.emulators.start_redfish if is_redfish else self.emulators.start_ipmi
            start(machine.emulator, machine.port, machine.password)

    def powered_on(self) -> set[str]:
        """Return the names of the machines that are powered on."""
        if not self._libvirtd.pid():
            return set()
        with self._connect() as connection:
            return {domain.name() for domain in connection.listAllDomains() if domain.isActive()}

    def power_off(self) -> None:
        """Stop the controllers, the machines and libvirtd. The disks remain."""
        self.emulators.stop_all()
        if not self._libvirtd.pid() and any(self.directory.glob("run/qemu/lab-*.pid")):
            asyncio.run(self._libvirtd.start(self.machines()[0].uuid))  # Machines outlive it.
        if self._libvirtd.pid():
            with self._connect() as connection:
                for domain in connection.listAllDomains():
                    if domain.isActive():
                        domain.destroy()
        asyncio.run(self._libvirtd.stop())

    def delete(self) -> None:
        """Power the lab off, and delete its files."""
        self.power_off()
        if self.directory.exists():
            shutil.rmtree(self.directory)

    @contextlib.contextmanager
    def _connect(self) -> Iterator[Any]:
        libvirt = libvirt_loader.load()
        libvirt.registerErrorHandler(lambda *_: None, None)  # The default prints every error.
        try:
            with contextlib.closing(libvirt.open(self._libvirtd.uri)) as connection:
                yield connection
        except libvirt.libvirtError as error:
            text = f"the lab's libvirtd failed: {error}; see {self.directory}/libvirtd.log"
            raise Unavailable("LabLibvirt", text) from error

    def _domain_xml(self, machine: Machine, accelerator: str, bridge: str) -> str:
        device, bus, card = HARDWARE[machine.model.hardware]
        loader = f"<loader type='rom'>{emulators.SEABIOS}</loader>"
        if machine.model.firmware == "uefi":
            loader = f"<loader readonly='yes' type='pflash'>{OVMF.code}</loader>"
            loader += f"<nvram template='{OVMF.variables}'/>"
        # The network agent leaves an interface alone if its name has none of the agent's prefixes.
        return f"""<domain type='{accelerator}'>
          <name>{machine.name}</name><uuid>{machine.uuid}</uuid>
          <memory unit='MiB'>{machine.model.memory_mib}</memory><vcpu>1</vcpu>
          <os><type arch='x86_64' machine='q35'>hvm</type>{loader}<boot dev='hd'/></os>
          <features><acpi/></features>{PROCESSORS[accelerator]}
          <devices>
            <disk type='file' device='disk'>
              <driver name='qemu' type='raw' discard='unmap' detect_zeroes='unmap'/>
              <source file={quoteattr(str(self.disk(machine)))}/>
              <target dev='{device}' bus='{bus}'/><serial>{machine.name}</serial>
            </disk>
            <interface type='bridge'>
              <source bridge='{bridge}'/><target dev='{machine.name}'/>
              <mac address='{machine.mac}'/><model type='{card}'/>
            </interface>
            <serial type='file'>
              <source path={quoteattr(str(self.console_log(machine)))} append='on'/>
            </serial>
            <video><model type='vga'/></video><rng model='virtio'><backend model='builtin'/></rng>
            <controller type='usb' model='none'/><memballoon model='none'/>
          </devices>
        </domain>"""


if __name__ == "__main__":
    Lab(Path(sys.argv[1])).power_off()
