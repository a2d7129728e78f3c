"""Redfish controllers, through sushy, which blocks and is imported on first use."""

from __future__ import annotations

import asyncio
import importlib
import re
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any, TypeVar

from core.errors import Refused, Unavailable
from ringstack.services.baremetal.drivers.controller import (
    Controller,
    invalid,
    unsupported,
    without_host,
)
from ringstack.services.baremetal.states import POWER_OFF, POWER_ON, SOFT_POWER_OFF

T = TypeVar("T")
HOST = r"([\w.-]+|\[[0-9A-Fa-f:.]+\])"
ADDRESS = re.compile(rf"(https?://)?{HOST}(:[0-9]{{1,5}})?(/[\w./-]*)?", re.ASCII)
RESET_TYPES = {POWER_ON: "On", POWER_OFF: "ForceOff", SOFT_POWER_OFF: "GracefulShutdown"}
SOURCES = {"pxe": "Pxe", "disk": "Hdd", "cdrom": "Cd", "bios": "BiosSetup"}
MODES = {"bios": "Legacy", "uefi": "UEFI"}
MEDIA_TYPES = {"cdrom": {"CD", "DVD"}, "disk": {"USBStick"}, "floppy": {"Floppy"}}
TIMEOUTS = {"connect_timeout": 5, "read_timeout": 30, "server_side_retries": 1}
MALFORMED_RESPONSE_ERRORS = (ValueError, AttributeError, TypeError, LookupError, RecursionError)
# A separate pool, so that unreachable controllers cannot occupy the threads of other services.
THREADS = ThreadPoolExecutor(8, "redfish")


def _sushy() -> Any:
    return importlib.import_module("sushy")


class Redfish(Controller):
    """A controller with a Redfish service."""

    is_remote = True
    boot_devices = tuple(SOURCES)

    def __init__(self, driver_info: Mapping[str, Any]) -> None:
        super().__init__(driver_info)
        if not (address := ADDRESS.fullmatch(self._text("redfish_address"))):
            raise invalid("redfish_address", "a URL such as https://bmc.example.com")
        self._url = (address[1] or "https://") + address[2] + (address[3] or "")
        self._host = address[2].strip("[]")
        self._root_prefix = (address[4] or "").rstrip("/") or "/redfish/v1"
        self._system_id = self._text("redfish_system_id", "")
        if not re.fullmatch(r"(/[\w.:-]+)*/?", self._system_id):
            raise invalid("redfish_system_id", "a path such as /redfish/v1/Systems/1")
        self._account = self._text("redfish_username", ""), self._text("redfish_password", "")
        self._auth_type = self._text("redfish_auth_type", "auto")
        if self._auth_type not in {"auto", "basic", "session"}:
            raise invalid("redfish_auth_type", "auto, basic or session")
        verify = self._text("redfish_verify_ca", "true")
        self._verify = {"true": True, "false": False}.get(verify.lower(), verify)
        if isinstance(self._verify, str) and not verify.startswith("/"):
            raise invalid("redfish_verify_ca", "true, false or the absolute path of a CA bundle")

    async def power_state(self) -> str | None:
        state = await self._call(lambda system: getattr(system.power_state, "value", ""))
        return {"On": POWER_ON, "Off": POWER_OFF}.get(state)

    async def set_power(self, target: str) -> None:
        await self._reset(RESET_TYPES[target])

    async def inject_nmi(self) -> None:
        await self._reset("Nmi")

    async def _reset(self, reset_type: str) -> None:
        await self._call(lambda system: system.reset_system(_sushy().ResetType(reset_type)))

    async def boot_device(self) -> tuple[str | None, bool]:
        boot = await self._call(lambda system: dict(system.json.get("Boot") or {}))
        devices = {source: device for device, source in SOURCES.items()}
        is_persistent = boot.get("BootSourceOverrideEnabled") == "Continuous"
        return devices.get(str(boot.get("BootSourceOverrideTarget"))), is_persistent

    async def set_boot_device(self, device: str, mode: str | None, *, persistent: bool) -> None:
        def change(system: Any) -> None:
            sushy = _sushy()
            if mode and getattr(system.boot.mode, "value", None) not in {None, MODES[mode]}:
                system.set_system_boot_options(mode=sushy.BootSourceOverrideMode(MODES[mode]))
                system.refresh()
            scope = sushy.BootSourceOverrideEnabled("Continuous" if persistent else "Once")
            system.set_system_boot_options(sushy.BootSource(SOURCES[device]), scope)

        await self._call(change)

    async def set_media(self, device_type: str | None, url: str | None) -> None:
        def change(system: Any) -> None:
            owners = [system] if "VirtualMedia" in system.json else system.managers
            drives = [
                drive
                for owner in owners
                for drive in owner.virtual_media.get_members()
                if device_type is None
                or MEDIA_TYPES[device_type] & {kind.value for kind in drive.media_types}
            ]
            if url and not drives:
                raise unsupported(f"virtual media of the type {device_type}")
            for drive in drives:
                if drive.inserted:
                    drive.eject_media()
            if url:
                drives[0].insert_media(url)

        await self._call(change)

    async def _call(self, action: Callable[[Any], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(THREADS, self._perform, action)

    def _perform(self, action: Callable[[Any], T]) -> T:
        sushy = _sushy()
        # Every Redfish service must support basic authentication, which leaves no session behind.
        auth_class = (
            sushy.auth.SessionAuth if self._auth_type == "session" else sushy.auth.BasicAuth
        )
        options = {"root_prefix": f"{self._root_prefix}/", "verify": self._verify, **TIMEOUTS}
        try:
            with closing(auth_class(*self._account)) as auth:
                root = sushy.Sushy(self._url, auth=auth, **options)
                return action(root.get_system(self._system_id or None))
        except sushy.exceptions.AccessError:
            message = "The Redfish controller rejected the user name or password."
            raise Refused("ControllerDenied", message) from None
        except (sushy.exceptions.ConnectionError, sushy.exceptions.ServerSideError) as error:
            message = f"Redfish connection failed: {without_host(str(error), self._host)[:500]}"
            raise Unavailable("ControllerFailed", message) from None
        # sushy does not wrap the errors that a malformed response causes.
        except (sushy.exceptions.SushyError, OSError, *MALFORMED_RESPONSE_ERRORS) as error:
            message = f"Redfish request failed: {without_host(str(error), self._host)[:500]}"
            raise Refused("ControllerFailed", message) from None
