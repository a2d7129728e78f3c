"""Background tasks for a process's devices: scrubbing and failure recovery.

After a failed write, a device accepts no more writes, because the data lost by a failed sync is
unknown. It continues to serve reads and is probed periodically. Once the correct directory is
present and writable, the device is closed and reopened as after a crash. Other devices are
unaffected.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from objectd.device import Device
from objectd.maintenance.scrub import Scrub
from objectd.rpc.server import ObjectServer

log = logging.getLogger("ringstack.objectd")

PROBE_S = (2.0, 5.0, 10.0, 30.0, 60.0)
DRAIN_S = 0.5  # Time for in-flight calls to finish before a device is closed.

Probe = Callable[[Device], Awaitable[bool]]


class DeviceMaintenance:
    """Manager of the background tasks for a server's devices.

    Removing a device from the shared `opened` list causes it to be reopened.
    """

    def __init__(self, server: ObjectServer, opened: list[Device], probe: Probe) -> None:
        self._server = server
        self._opened = opened
        self._probe = probe
        self._tasks: dict[int, list[asyncio.Task[None]]] = {}

    def add_device(self, device: Device) -> None:
        """Serve a newly opened device and start its background tasks."""
        number = device.identity.device
        self._server.serve(device)
        scrub = Scrub(device, client_calls=lambda: self._server.client_calls)
        loop = asyncio.get_running_loop()
        self._tasks[number] = [
            loop.create_task(scrub.run()),
            loop.create_task(self._watch(device)),
        ]
        if device.background_task is not None:
            self._tasks[number].append(loop.create_task(device.background_task()))

    def remove_device(self, device: Device) -> None:
        """Release a device that has left the ring.

        Its disk may then be removed and its number reused.
        """
        tasks = self._tasks.get(device.identity.device)
        # Otherwise the device is already being released.
        if tasks is not None and device in self._opened:
            tasks[1].cancel()
            tasks[1] = asyncio.get_running_loop().create_task(self._release(device))

    async def stop(self) -> None:
        """Cancel and await all background tasks.

        Call this before closing the devices.

        A health check on a closed device would report it as failed, and the failure would discard
        the device's index.
        """
        tasks = [task for device_tasks in self._tasks.values() for task in device_tasks]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _watch(self, device: Device) -> None:
        """Wait until the device has failed and is usable again, then release it."""
        attempt = 0
        while True:
            await asyncio.sleep(PROBE_S[min(attempt, len(PROBE_S) - 1)])
            if not device.disk.stalled():
                device.log.check_directory()
            if device.log.failed is None:
                continue
            if not attempt:
                log.error("device %s has failed: %s", device.identity.name, device.log.failed)
            attempt += 1
            if await self._probe(device):
                log.warning("%s is writable again and will be reopened", device.identity.name)
                await self._release(device)
                return

    async def _release(self, device: Device) -> None:
        number = device.identity.device
        self._server.devices.pop(number, None)
        scrub, _, *others = self._tasks.pop(number)
        for task in (scrub, *others):
            task.cancel()
        await device.log.wait_idle()  # The next opener of the device writes at the same offset.
        await asyncio.sleep(DRAIN_S)
        device.close(clean=False)
        self._opened.remove(device)
