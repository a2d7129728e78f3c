"""Power and boot sequences on a node's controller. None of them runs inside a transaction."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeVar

from core.errors import Refused, Unavailable
from core.jobs.attempt import confirm
from core.json_types import JsonObject
from ringstack.services.baremetal import states
from ringstack.services.baremetal.drivers.catalog import DRIVERS, VIRTUAL_MEDIA
from ringstack.services.baremetal.drivers.controller import Controller
from ringstack.services.baremetal.service import Service
from ringstack.services.baremetal.tables import NodeRow

T = TypeVar("T")
CALL_ATTEMPTS = 3
POLL_INTERVAL_S = 1
POWER_TIMEOUT_S, SOFT_POWER_TIMEOUT_S = 60, 600


def controller_of(service: Service, node: NodeRow) -> Controller:
    """Return a node's controller, or raise Refused if its `driver_info` is invalid."""
    service.outside_effects.check("the control of physical machines")
    secrets = node["driver_secrets"].items()
    passwords = {key: service.unseal(node["id"], sealed) for key, sealed in secrets}
    return DRIVERS[node["driver"]].controller(node["driver_info"] | passwords)


def capabilities_of(source: JsonObject) -> JsonObject:
    """Return `capabilities`, which is an object, a JSON text or a list such as `a:1,b:2`."""
    capabilities = source.get("capabilities")
    if isinstance(capabilities, str):
        try:
            capabilities = json.loads(capabilities)
        except (ValueError, RecursionError):
            return dict(item.strip().partition(":")[::2] for item in capabilities.split(","))
    return capabilities if isinstance(capabilities, dict) else {}


def boot_mode(node: NodeRow) -> str | None:
    """Return the boot mode of the instance's or the node's capabilities, or else the last seen."""
    for source in node["instance_info"], node["properties"]:
        if mode := capabilities_of(source).get("boot_mode"):
            if mode not in ("bios", "uefi"):
                raise Refused("InvalidParameter", "The capability boot_mode must be bios or uefi.")
            return str(mode)
    return node["boot_mode"]


class Machine:
    """A node's machine, as a job controls it. Every method raises Refused if it fails."""

    def __init__(self, service: Service, node: NodeRow) -> None:
        self._service, self._node = service, node
        self._controller = controller_of(service, node)

    async def _call(self, request: Callable[[], Awaitable[T]]) -> T:
        attempts_left = CALL_ATTEMPTS
        while True:
            await confirm()
            try:
                return await request()
            except Unavailable as error:
                if not (attempts_left := attempts_left - 1):
                    raise Refused(error.code, error.message) from None
            await asyncio.sleep(POLL_INTERVAL_S)

    async def power_state(self) -> str | None:
        """Return the power state. Without a controller, this is the recorded state."""
        if not self._controller.is_remote:
            return self._node["power_state"]
        return await self._call(self._controller.power_state)

    async def switch(self, target: str, timeout_s: int = 0) -> None:
        """Perform a power action, and wait until the controller reports its result."""
        if target in {states.REBOOT, states.SOFT_REBOOT}:
            is_soft = target == states.SOFT_REBOOT
            await self.switch(states.SOFT_POWER_OFF if is_soft else states.POWER_OFF, timeout_s)
            target, timeout_s = states.POWER_ON, 0
        result = states.POWER_RESULTS[target]
        if not self._controller.is_remote or await self.power_state() == result:
            return
        await self._call(partial(self._controller.set_power, target))
        timeout_s = timeout_s or POWER_TIMEOUT_S
        deadline_s = asyncio.get_running_loop().time() + timeout_s
        while await self.power_state() != result:
            if asyncio.get_running_loop().time() >= deadline_s:
                message = f"The machine did not reach the state '{result}' within {timeout_s} s."
                raise Refused("PowerStateFailure", message)
            await asyncio.sleep(POLL_INTERVAL_S)

    async def select_boot(self, device: str) -> None:
        """Select `pxe` or `disk` for all future boots. With virtual media, iPXE is on a CD."""
        node, controller = self._node, self._controller
        if node["interfaces"]["boot"] == VIRTUAL_MEDIA:
            url = None
            if device == "pxe":
                device = "cdrom"
                url = str(node["driver_info"].get("deploy_iso") or self._service.ipxe_iso_url)
            await self._call(partial(controller.set_media, "cdrom", url))
        mode = boot_mode(node)
        await self._call(partial(controller.set_boot_device, device, mode, persistent=True))
