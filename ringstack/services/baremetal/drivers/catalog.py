"""The hardware types, with their interfaces and the keys of their `driver_info`."""

from __future__ import annotations

from typing import NamedTuple

from ringstack.services.baremetal.drivers.controller import Controller
from ringstack.services.baremetal.drivers.ipmi import Ipmi
from ringstack.services.baremetal.drivers.redfish import Redfish

FAKE = "fake-hardware"
VIRTUAL_MEDIA = "redfish-virtual-media"


class Driver(NamedTuple):
    """A hardware type. The first implementation of each interface is the default."""

    controller: type[Controller]
    interfaces: dict[str, tuple[str, ...]]
    properties: dict[str, str]


_ABSENT = ("bios", "console", "firmware", "raid", "rescue", "vendor")
_COMMON: dict[str, tuple[str, ...]] = {
    **{name: (f"no-{name}",) for name in _ABSENT},
    "boot": ("ipxe",),
    "deploy": ("direct",),
    "inspect": ("agent", "no-inspect"),
    "management": ("noop",),
    "network": ("flat",),
    "power": ("fake",),
    "storage": ("noop", "cinder"),
}
INTERFACES = tuple(sorted(_COMMON))
_FAKE = {name: tuple(dict.fromkeys(("fake", *enabled))) for name, enabled in _COMMON.items()}
_FAKE |= {"network": ("noop", "flat"), "storage": ("noop", "cinder", "fake")}
_BOOT_PROPERTIES = {
    "deploy_kernel": "The image ID of the ramdisk's kernel. Optional.",
    "deploy_ramdisk": "The image ID of the ramdisk. Optional.",
    "provisioning_network": "The name or ID of the network for deployment. Optional.",
    "cleaning_network": "The name or ID of the network for cleaning. Optional.",
    "inspection_network": "The name or ID of the network for inspection. Optional.",
}
_REDFISH_PROPERTIES = {
    "redfish_address": "The URL of the controller. The default scheme is https. Required.",
    "redfish_system_id": "The path of the system. Required if the controller has several.",
    "redfish_username": "The user name. Optional.",
    "redfish_password": "The password. Optional.",
    "redfish_verify_ca": "true (the default), false, or the path of a CA bundle. Optional.",
    "redfish_auth_type": "auto (the default), basic or session. Optional.",
    "deploy_iso": "The URL of an iPXE image for redfish-virtual-media. Optional.",
}
_IPMI_PROPERTIES = {
    "ipmi_address": "The IP address or host name of the controller. Required.",
    "ipmi_port": "The UDP port. The default is 623. Optional.",
    "ipmi_username": "The user name. Optional.",
    "ipmi_password": "The password. Optional.",
    "ipmi_priv_level": "The privilege level. The default is ADMINISTRATOR. Optional.",
    "ipmi_cipher_suite": "The cipher suite, usually 3 (the default) or 17. Optional.",
}
DRIVERS = {
    FAKE: Driver(Controller, _FAKE, _BOOT_PROPERTIES),
    "ipmi": Driver(
        Ipmi,
        _COMMON | {"management": ("ipmitool",), "power": ("ipmitool",)},
        _BOOT_PROPERTIES | _IPMI_PROPERTIES,
    ),
    "manual-management": Driver(Controller, _COMMON, _BOOT_PROPERTIES),
    "redfish": Driver(
        Redfish,
        _COMMON
        | {"boot": ("ipxe", VIRTUAL_MEDIA), "management": ("redfish",), "power": ("redfish",)},
        _BOOT_PROPERTIES | _REDFISH_PROPERTIES,
    ),
}
