"""IPMI 2.0 controllers, through ipmitool."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from core.errors import NotFound, Refused, Unavailable, failure_reason
from core.runtime.command import run
from core.runtime.system_packages import install_advice
from ringstack.services.baremetal.drivers.controller import Controller, invalid, without_host
from ringstack.services.baremetal.states import POWER_OFF, POWER_ON, SOFT_POWER_OFF

# The option, default and pattern for each key of `driver_info`.
OPTIONS = {
    "ipmi_address": ("-H", None, r"[A-Za-z0-9:][A-Za-z0-9.:_-]{0,252}"),
    "ipmi_port": ("-p", "623", r"[1-9][0-9]{0,4}"),
    "ipmi_username": ("-U", "", r".{0,16}"),
    "ipmi_priv_level": ("-L", "ADMINISTRATOR", r"ADMINISTRATOR|OPERATOR|USER|CALLBACK"),
    "ipmi_cipher_suite": ("-C", "3", r"[1-9]|1[0-7]"),
}
POWER_COMMANDS = {POWER_ON: "on", POWER_OFF: "off", SOFT_POWER_OFF: "soft"}
# The boot flags of section 28.13 of the IPMI 2.0 specification.
SELECTORS = {"pxe": 0x04, "disk": 0x08, "safe": 0x0C, "cdrom": 0x14, "bios": 0x18}
SELECTOR_MASK, VALID, PERSISTENT, EFI = 0x3C, 0x80, 0x40, 0x20
PASSWORD_BYTES_MAX = 20


class Ipmi(Controller):
    """A controller that is reached by IPMI over LAN."""

    is_remote = True
    boot_devices = tuple(SELECTORS)

    def __init__(self, driver_info: Mapping[str, Any]) -> None:
        super().__init__(driver_info)
        self._command = ["ipmitool", "-I", "lanplus", "-N", "5", "-R", "2", "-E"]
        for key, (option, default, pattern) in OPTIONS.items():
            if not re.fullmatch(pattern, value := self._text(key, default)):
                raise invalid(key, f"a value that matches {pattern}")
            self._command += [option, value] if value else []
        self._password = self._text("ipmi_password", "")
        if len(self._password.encode()) > PASSWORD_BYTES_MAX:
            raise invalid("ipmi_password", f"at most {PASSWORD_BYTES_MAX} bytes long")
        if self._text("ipmi_protocol_version", "2.0") != "2.0":
            raise invalid("ipmi_protocol_version", "2.0")
        if self._text("ipmi_bridging", "no") != "no":
            raise invalid("ipmi_bridging", "no")

    async def power_state(self) -> str | None:
        output = await self._run("power", "status")
        return {"on": POWER_ON, "off": POWER_OFF}.get(output.rpartition(" ")[2])

    async def set_power(self, target: str) -> None:
        await self._run("power", POWER_COMMANDS[target])

    async def boot_device(self) -> tuple[str | None, bool]:
        output = await self._raw(0x09, 5, 0, 0)
        if not re.fullmatch(r"[0-9a-f]{2}( [0-9a-f]{2}){3,}", output):
            raise Unavailable("BadResponse", "The IPMI controller returned invalid boot flags.")
        flags, selector = bytes.fromhex(output)[2:4]
        devices = {code: device for device, code in SELECTORS.items()}
        return devices.get(selector & SELECTOR_MASK), bool(flags & PERSISTENT)

    async def set_boot_device(self, device: str, mode: str | None, *, persistent: bool) -> None:
        await self._raw(0x08, 3, 0x08)  # Otherwise the controller clears the flags after 60 s.
        flags = VALID | PERSISTENT * persistent | EFI * (mode == "uefi")
        await self._raw(0x08, 5, flags, SELECTORS[device], 0, 0, 0)

    async def inject_nmi(self) -> None:
        await self._run("power", "diag")

    async def _raw(self, *chassis_request: int) -> str:
        return await self._run("raw", "0x00", *(f"{byte:#04x}" for byte in chassis_request))

    async def _run(self, *arguments: str) -> str:
        environment = {"IPMI_PASSWORD": self._password}  # Every user can read a command line.
        try:
            result = await run(*self._command, *arguments, environment=environment)
        except NotFound:
            message = f"ipmitool is not installed: {install_advice('ipmitool')}."
            raise Refused("NoTool", message) from None
        if result.status:
            errors = without_host(result.errors, self._text("ipmi_address"))
            raise Unavailable(
                "ControllerFailed",
                f"IPMI call failed: {failure_reason(result.status, errors)}. "
                "Check ipmi_address, ipmi_username, ipmi_password and ipmi_cipher_suite.",
            )
        return result.output.decode(errors="replace").strip()
