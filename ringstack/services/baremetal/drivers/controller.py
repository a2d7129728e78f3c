"""The interface to a machine's management controller (BMC)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import Refused


class Controller:
    """A management controller. This base class is a machine that the operator switches by hand.

    The constructor validates `driver_info` and does not connect. Methods raise Refused for a
    permanent error, such as wrong credentials, and Unavailable if a retry may help. Never call
    them inside a transaction.
    """

    is_remote: ClassVar[bool] = False
    boot_devices: ClassVar[tuple[str, ...]] = ("pxe", "disk")

    def __init__(self, driver_info: Mapping[str, Any]) -> None:
        self._driver_info = driver_info

    async def power_state(self) -> str | None:
        """Return `power on` or `power off`, or None while the state is changing or unknown."""
        return None

    async def set_power(self, target: str) -> None:
        """Request `power on`, `power off` or `soft power off`, without waiting for the result."""

    async def boot_device(self) -> tuple[str | None, bool]:
        """Return the boot device, and whether it applies to all future boots."""
        return None, False

    async def set_boot_device(self, device: str, mode: str | None, *, persistent: bool) -> None:
        """Select one of `boot_devices`, and the boot mode `bios` or `uefi` unless it is None."""

    async def set_media(self, device_type: str | None, url: str | None) -> None:
        """Eject the virtual media of a type (None for all), and then insert `url` if given."""
        del device_type, url
        raise unsupported("virtual media")

    async def inject_nmi(self) -> None:
        """Send a non-maskable interrupt."""
        raise unsupported("inject_nmi")

    def _text(self, key: str, default: str | None = None) -> str:
        value = self._driver_info.get(key)
        if value in (None, ""):
            if default is None:
                message = f"Missing the following parameter in the node's driver_info: {key}."
                raise Refused("MissingParameter", message)
            return default
        if not isinstance(value, str | int) or not str(value).isprintable():
            raise invalid(key, "a string of printable characters")
        return str(value)


def invalid(key: str, expected: str) -> Refused:
    """Return the error for an invalid value in `driver_info`. It omits the value."""
    return Refused("InvalidParameter", f"Invalid {key} in driver_info: it must be {expected}.")


def without_host(message: str, host: str) -> str:
    """Mask a controller's address in an error message, which a node's owner may read."""
    return re.sub(rf"\b{re.escape(host)}\b", "******", message, flags=re.IGNORECASE)


def unsupported(feature: str) -> Refused:
    """Return the error for a feature that the node's driver lacks."""
    return Refused("Unsupported", f"The node's driver does not support {feature}.")
