"""Bodies that clients on this machine leave in their own memory, for us to read there."""

from __future__ import annotations

from collections import OrderedDict
from weakref import WeakKeyDictionary

from core.env import Env
from core.rpc.link import ServerConnection

KNOWN_MAX = 32  # of each client, who has fewer at a time


class LentMemory:
    """What clients have shown us, for as long as they are connected."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._known: WeakKeyDictionary[ServerConnection, OrderedDict[str, memoryview]] = (
            WeakKeyDictionary()
        )

    def body(self, connection: ServerConnection, handle: str, length: int) -> memoryview | None:
        """The first `length` bytes; None when they cannot be read from here. They stay until the client has its answer."""
        known = self._known.setdefault(connection, OrderedDict())
        memory = known.get(handle)
        if memory is None:
            memory = self._env.open_memory(handle)
            if memory is None:
                return None
            known[handle] = memory
            if len(known) > KNOWN_MAX:
                known.popitem(last=False)
        known.move_to_end(handle)
        return memory[:length] if length <= len(memory) else None
