"""In-memory fakes of the control plane's dependencies.

They include volume exports, backup storage and unreliable hosts.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import wraps
from typing import Any

from blockd.contract import ExportInfo, ExportRow, Limits
from computed.remote import ConsoleConnection
from core.errors import NotFound, Unavailable
from sim.plane.world import World
from volume.contract import Disk
from volume.memory import MemoryVolumes


class UnreliableProxy:
    """Wrapper that delays an object's async calls, fails them or loses their responses.

    With `daemon`, the object stands for a separate process, so a call completes even if the caller
    has died or stopped waiting.

    The volume engine is wrapped without `daemon`, because it runs in the calling process. The
    object store rejects its unfinished writes once another process has taken over the volume.
    """

    def __init__(
        self, world: World, inner: Any, name: str, *, told: frozenset[str], daemon: bool = True
    ) -> None:
        self._world, self._inner, self._name, self._daemon = world, inner, name, daemon
        self._traced_methods = told  # Method names whose calls are recorded in the trace.

    def __getattr__(self, method_name: str) -> Any:
        attribute = getattr(self._inner, method_name)
        if not inspect.iscoroutinefunction(attribute):
            return attribute

        @wraps(attribute)
        async def unreliable_call(*args: Any, **options: Any) -> Any:
            world = self._world
            rng, faults = world.rng, world.faults
            draw = rng.random()
            if draw < faults.refuse:
                raise Unavailable("NoAnswer", f"{self._name} is unreachable")

            async def work() -> Any:
                await world.pause(f"{self._name} {method_name}")
                result = await attribute(*args, **options)
                if method_name in self._traced_methods:
                    world.note(self._name, method_name, *(str(argument)[:80] for argument in args))
                return result

            if self._daemon:
                task = world.loop.run_as(self._name, lambda: world.loop.create_task(work()))
                result = await asyncio.shield(task)
            else:
                result = await work()
            await world.pause(f"{self._name} {method_name}")
            if draw > 1 - faults.silent:
                raise Unavailable("NoAnswer", f"{self._name} did not respond")
            return result

        return unreliable_call


@dataclass
class Export:
    """Exported volume: its single writer and the attachments that use it."""

    disk: Disk
    attachments: set[str] = field(default_factory=set)


class FakeExports:
    """Fake `blockd.contract.Exports` for all nodes, which survives API crashes.

    `clients` returns the number of guests that use an attachment.
    """

    def __init__(self, volumes: MemoryVolumes, clients: Callable[[str], int]) -> None:
        self._volumes = volumes
        self._clients = clients
        self.open_exports: dict[str, Export] = {}  # Keyed by volume ID.

    async def open(
        self, volume_id: str, attachment_id: str, *, read_only: bool, limits: Limits, after: str
    ) -> ExportInfo:
        """Export a volume for one more attachment. The first export fences earlier writers."""
        del read_only, limits
        if volume_id not in self.open_exports:
            self.open_exports[volume_id] = Export(
                await self._volumes.attach(volume_id, "node", after)
            )
        self.open_exports[volume_id].attachments.add(attachment_id)
        return ExportInfo(attachment_id, "127.0.0.1", 10809, True, "/run/block.sock", "node1")

    async def relay(self, attachment_id: str, info: ExportInfo) -> ExportInfo:
        """Return `info` unchanged, because every socket is local."""
        del attachment_id
        return info

    async def close(self, attachment_id: str) -> None:
        """Remove an attachment, and its export if no other attachment remains."""
        for volume_id, export in list(self.open_exports.items()):
            export.attachments.discard(attachment_id)
            if not export.attachments:
                del self.open_exports[volume_id]

    async def close_unused(self, attachment_id: str) -> None:
        """Do nothing, because the only node has no relays and is never fenced."""

    def disk_of(self, attachment_id: str) -> Disk | None:
        """Return the disk that an attachment's guest writes to, or None."""
        for export in self.open_exports.values():
            if attachment_id in export.attachments:
                return export.disk
        return None

    async def hold(self, volume_ids: Sequence[str]) -> None:
        """Do nothing, because simulated guest writes are instantaneous."""

    async def release(self, volume_ids: Sequence[str]) -> None:
        """Do nothing, because `hold` does nothing."""

    async def flush(self, volume_id: str) -> None:
        """Do nothing, because simulated writes are already durable."""

    async def snapshot_together(self, pairs: Sequence[tuple[str, str]]) -> None:
        """Take a consistent snapshot of several volumes."""
        for volume_id, snapshot_id in pairs:
            await self._volumes.snapshot(volume_id, snapshot_id)

    async def resize(self, volume_id: str, size: int) -> None:
        """Grow a volume."""
        await self._volumes.resize(volume_id, size)

    async def rows(self) -> list[ExportRow]:
        """Return one row per exported attachment."""
        return [
            ExportRow(name, volume_id, False, 0, self._clients(name), "")
            for volume_id, export in self.open_exports.items()
            for name in sorted(export.attachments)
        ]


class FakeNodes:
    """Fake `blockd.contract.Nodes` with one block daemon that serves every host."""

    def __init__(self, exports: Any) -> None:
        self._exports = exports

    def node_for_host(self, host: str) -> str:
        del host
        return "node1"

    def names(self) -> list[str]:
        return ["node1"]

    def exports(self, node: str) -> Any:
        del node
        return self._exports


class FakeCluster:
    """Fake `computed.remote.ClusterNodes`. The caller may change the set `unreachable`."""

    def __init__(self, names: Sequence[str], unreachable: set[str]) -> None:
        self._names, self._unreachable = names, unreachable

    def names(self) -> Sequence[str]:
        return self._names

    async def probe(self, suspect: str) -> dict[str, bool]:
        witnesses = (name for name in self._names if name not in self._unreachable)
        return dict.fromkeys(witnesses, suspect not in self._unreachable)


class FakeChunks:
    """Fake `blockd.contract.Chunks` backed by a dictionary."""

    def __init__(self) -> None:
        self.objects: dict[tuple[str, str], bytes] = {}

    async def put(self, container: str, name: str, data: bytes) -> None:
        self.objects[container, name] = bytes(data)

    async def get(self, container: str, name: str) -> bytes:
        try:
            return self.objects[container, name]
        except KeyError:
            raise NotFound("NoSuchObject", name) from None

    async def names(self, container: str, prefix: str) -> list[str]:
        object_names = (
            name for object_container, name in self.objects if object_container == container
        )
        return sorted(name for name in object_names if name.startswith(prefix))

    async def delete(self, container: str, name: str) -> None:
        self.objects.pop((container, name), None)


class FakeAgents:
    """Fake `computed.remote.HostAgents`, which the simulation never needs to call."""

    async def log(self, host: str, server_id: str) -> bytes:
        raise Unavailable("NoAgent", f"{host} returns no data for {server_id}")

    async def diagnostics(self, host: str, server_id: str) -> dict[str, Any]:
        raise Unavailable("NoAgent", f"{host} returns no data for {server_id}")

    def console(
        self, host: str, server_id: str, kind: str
    ) -> AbstractAsyncContextManager[ConsoleConnection]:
        raise Unavailable("NoAgent", f"{host} has no {kind} console for {server_id}")

    async def set_password(self, host: str, server_id: str, user: str, password: str) -> None:
        del user, password
        raise Unavailable("NoAgent", f"{host} returns no data for {server_id}")

    async def freeze(self, host: str, server_id: str, lease_id: str) -> None:
        """Raise Unavailable: simulated guests have no guest agent."""
        raise Unavailable("NoAgent", f"{host} cannot freeze {server_id} for lease {lease_id}")

    async def thaw(self, host: str, server_id: str, lease_id: str) -> bool:
        """Raise Unavailable: simulated guests have no guest agent."""
        raise Unavailable("NoAgent", f"{host} cannot thaw {server_id} for lease {lease_id}")
