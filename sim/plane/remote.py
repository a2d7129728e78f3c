"""What the control plane finds outside its processes, in memory: exports of volumes, backups, hosts that answer badly."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import wraps
from typing import Any

from blockd.contract import ExportInfo, ExportRow, Limits
from computed.remote import ConsoleLine
from core.errors import NotFound, Unavailable
from sim.plane.world import World
from volume.contract import Disk
from volume.memory import MemoryVolumes


class Unreliable:
    """Something that answers late, not at all, or does its work and does not say so.

    A `daemon` does what it was asked for also when whoever asked is dead or has stopped waiting. Volumes are none: their library runs in the
    process that asks, and what that had begun on the ring is refused there once somebody else has gone on.
    """

    def __init__(
        self, world: World, inner: Any, name: str, *, told: frozenset[str], daemon: bool = True
    ) -> None:
        self._world, self._inner, self._name, self._daemon = world, inner, name, daemon
        self._told = told  # what is part of the history

    def __getattr__(self, verb: str) -> Any:
        found = getattr(self._inner, verb)
        if not inspect.iscoroutinefunction(found):
            return found

        @wraps(found)
        async def asked(*args: Any, **options: Any) -> Any:
            world = self._world
            rng, faults = world.rng, world.faults
            chance = rng.random()
            if chance < faults.refuse:
                raise Unavailable("NoAnswer", f"{self._name} does not answer")

            async def work() -> Any:
                await world.pause(f"{self._name} {verb}")
                result = await found(*args, **options)
                if verb in self._told:
                    world.note(self._name, verb, *(str(one)[:80] for one in args))
                return result

            if self._daemon:
                begun = world.loop.run_as(self._name, lambda: world.loop.create_task(work()))
                result = await asyncio.shield(begun)
            else:
                result = await work()
            await world.pause(f"{self._name} {verb}")
            if chance > 1 - faults.silent:
                raise Unavailable("NoAnswer", f"{self._name} has not answered")
            return result

        return asked


@dataclass
class Export:
    """A volume that is served: its one writer, and for whom."""

    disk: Disk
    attachments: set[str] = field(default_factory=set)


class Exports:
    """`blockd.contract.Exports` of all nodes: daemons that go on when the API dies. `clients`: how many guests use an attachment."""

    def __init__(self, volumes: MemoryVolumes, clients: Callable[[str], int]) -> None:
        self._volumes = volumes
        self._clients = clients
        self.open_ones: dict[str, Export] = {}  # by volume

    async def open(
        self, volume_id: str, attachment_id: str, *, read_only: bool, limits: Limits, after: str
    ) -> ExportInfo:
        """Serve a volume to one more; the first one fences whoever wrote before."""
        del read_only, limits
        if volume_id not in self.open_ones:
            self.open_ones[volume_id] = Export(await self._volumes.attach(volume_id, "node", after))
        self.open_ones[volume_id].attachments.add(attachment_id)
        return ExportInfo(attachment_id, "127.0.0.1", 10809, True, "/run/block.sock", "node1")

    async def relay(self, attachment_id: str, info: ExportInfo) -> ExportInfo:
        """Every socket is near."""
        del attachment_id
        return info

    async def close(self, attachment_id: str) -> None:
        """Serve it no more."""
        for volume_id, export in list(self.open_ones.items()):
            export.attachments.discard(attachment_id)
            if not export.attachments:
                del self.open_ones[volume_id]

    def disk_of(self, attachment_id: str) -> Disk | None:
        """What a guest writes to."""
        for export in self.open_ones.values():
            if attachment_id in export.attachments:
                return export.disk
        return None

    async def hold(self, volume_ids: Sequence[str]) -> None:
        """Guests write at one moment each."""

    async def release(self, volume_ids: Sequence[str]) -> None:
        """See `hold`."""

    async def flush(self, volume_id: str) -> None:
        """What was written is durable."""

    async def snapshot_together(self, pairs: Sequence[tuple[str, str]]) -> None:
        """One cut through several volumes."""
        for volume_id, snapshot_id in pairs:
            await self._volumes.snapshot(volume_id, snapshot_id)

    async def resize(self, volume_id: str, size: int) -> None:
        """Grow it."""
        await self._volumes.resize(volume_id, size)

    async def rows(self) -> list[ExportRow]:
        """What is served."""
        return [
            ExportRow(name, volume_id, False, 0, self._clients(name), "")
            for volume_id, export in self.open_ones.items()
            for name in sorted(export.attachments)
        ]


class Nodes:
    """`blockd.contract.Nodes`: one daemon is near to everybody."""

    def __init__(self, exports: Any) -> None:
        self._exports = exports

    def near(self, host: str) -> str:
        """See the port."""
        del host
        return "node1"

    def names(self) -> list[str]:
        """See the port."""
        return ["node1"]

    def exports(self, node: str) -> Any:
        """See the port."""
        del node
        return self._exports


class Chunks:
    """`blockd.contract.Chunks` over a dictionary."""

    def __init__(self) -> None:
        self.objects: dict[tuple[str, str], bytes] = {}

    async def put(self, container: str, name: str, data: bytes) -> None:
        """See the port."""
        self.objects[container, name] = bytes(data)

    async def get(self, container: str, name: str) -> bytes:
        """See the port."""
        try:
            return self.objects[container, name]
        except KeyError:
            raise NotFound("NoSuchObject", name) from None

    async def names(self, container: str, prefix: str) -> list[str]:
        """See the port."""
        held = (name for place, name in self.objects if place == container)
        return sorted(name for name in held if name.startswith(prefix))

    async def delete(self, container: str, name: str) -> None:
        """See the port."""
        self.objects.pop((container, name), None)


class Agents:
    """`computed.remote.Daemons`: nobody asks them here."""

    async def log(self, host: str, server_id: str) -> bytes:
        """See the port."""
        raise Unavailable("NoAgent", f"{host} tells nothing of {server_id}")

    async def diagnostics(self, host: str, server_id: str) -> dict[str, Any]:
        """See the port."""
        raise Unavailable("NoAgent", f"{host} tells nothing of {server_id}")

    def console(
        self, host: str, server_id: str, kind: str
    ) -> AbstractAsyncContextManager[ConsoleLine]:
        """See the port."""
        raise Unavailable("NoAgent", f"{host} shows no {kind} of {server_id}")

    async def set_password(self, host: str, server_id: str, user: str, password: str) -> None:
        """See the port."""
        del user, password
        raise Unavailable("NoAgent", f"{host} tells nothing of {server_id}")

    async def freeze(self, host: str, server_id: str, lease_id: str) -> None:
        """Raise Unavailable: simulated guests have no guest agent."""
        raise Unavailable("NoAgent", f"{host} cannot freeze {server_id} for lease {lease_id}")

    async def thaw(self, host: str, server_id: str, lease_id: str) -> bool:
        """Raise Unavailable: simulated guests have no guest agent."""
        raise Unavailable("NoAgent", f"{host} cannot thaw {server_id} for lease {lease_id}")
