"""Default metadata definitions for the properties that the cloud's services read.

Dashboards offer a resource type's definitions when such a resource is created, so each type has at
least one. An operator may change or delete them.
"""

from __future__ import annotations

from core.sql import rows
from core.sql.database import Connection
from imaged.metadefs import db as metadefs_db
from imaged.metadefs.bodies import NamespaceBody, PropertySpec
from imaged.service import Service
from imaged.tables import image

IMAGE, VOLUME, SERVER = "OS::Glance::Image", "OS::Cinder::Volume", "OS::Nova::Server"
FLAVOR, AGGREGATE = "OS::Nova::Flavor", "OS::Nova::Aggregate"


def choice(title: str, description: str, *values: str) -> PropertySpec:
    """Return the definition of a string property. If `values` are given, only they are valid."""
    spec: PropertySpec = {"title": title, "description": description, "type": "string"}
    return {**spec, "enum": list(values)} if values else spec


def trait(description: str) -> PropertySpec:
    """Return a property that requires or forbids a host trait."""
    return choice("Host trait", description, "required", "forbidden")


NAMESPACES: tuple[NamespaceBody, ...] = (
    {
        "namespace": "OS::Compute::Machine",
        "display_name": "Machine",
        "description": "Virtual hardware that the guest requires.",
        "resource_type_associations": [
            {"name": IMAGE},
            {"name": VOLUME, "properties_target": "image"},
        ],
        "properties": {
            "hw_machine_type": choice("Machine type", "The chipset.", "pc", "q35"),
            "hw_firmware_type": choice("Firmware", "How the guest boots.", "bios", "uefi"),
            "hw_disk_bus": choice(
                "Disk bus",
                "Choose a type for which the guest has a driver.",
                "virtio",
                "scsi",
                "sata",
                "ide",
            ),
            "hw_vif_model": choice(
                "Network card",
                "Choose a type for which the guest has a driver.",
                "virtio",
                "e1000",
                "rtl8139",
            ),
            "hw_qemu_guest_agent": choice(
                "Guest agent", "Whether the QEMU guest agent runs in the guest.", "yes", "no"
            ),
            "os_type": choice(
                "Operating system type",
                "Determines the administrator account name.",
                "linux",
                "windows",
            ),
            "os_admin_user": choice(
                "Administrator", "The account whose password can be set from outside the guest."
            ),
            "os_shutdown_timeout": {
                "title": "Shutdown timeout",
                "description": (
                    "Seconds to wait for a clean shutdown before the guest is powered off."
                ),
                "type": "integer",
                "minimum": 0,
                "maximum": 9999,
            },
        },
    },
    {
        "namespace": "OS::Compute::Traits",
        "display_name": "Host traits",
        "description": "Traits that a host must or must not have to run the server.",
        "resource_type_associations": [
            {"name": FLAVOR, "prefix": "trait:"},
            {"name": IMAGE, "prefix": "trait:"},
        ],
        "properties": {
            "HW_ARCH_X86_64": trait("x86-64 processors."),
            "HW_CPU_X86_AVX2": trait("Processors with AVX2, as declared by an operator."),
            "STORAGE_DISK_SSD": trait("Solid-state disks, as declared by an operator."),
        },
    },
    {
        "namespace": "OS::Compute::Aggregate",
        "display_name": "Host aggregates",
        "description": (
            "Servers with these flavor properties run in aggregates with matching metadata."
        ),
        "resource_type_associations": [
            {"name": AGGREGATE},
            {"name": FLAVOR, "prefix": "aggregate_instance_extra_specs:"},
        ],
        "properties": {
            "ssd": choice(
                "Solid-state disks", "Whether the hosts have this hardware.", "true", "false"
            ),
            "purpose": choice("Purpose", "The purpose for which the hosts are reserved."),
        },
    },
    {
        "namespace": "OS::OperatingSystem",
        "display_name": "Operating system",
        "description": "Informational description of the installed software.",
        "resource_type_associations": [
            {"name": IMAGE},
            {"name": VOLUME, "properties_target": "image"},
            {"name": SERVER, "properties_target": "metadata"},
        ],
        "properties": {
            "os_distro": choice(
                "Distribution", "The common name in lower case, such as debian or fedora."
            ),
            "os_version": choice("Version", "The version as published by the distribution."),
        },
    },
)


async def load(service: Service) -> None:
    """Create the default definitions if there are no images or definitions yet."""
    async with service.database.read() as db:
        if await _has_data(db):
            return
    async with service.database.write() as db:
        if await _has_data(db):  # Another process created them first.
            return
        for body in NAMESPACES:
            shared: NamespaceBody = {**body, "visibility": "public", "protected": True}
            await metadefs_db.create(db, service, shared, owner="")


async def _has_data(db: Connection) -> bool:
    return bool(await rows.count(db, metadefs_db.NAMESPACES) or await rows.count(db, image.image))
