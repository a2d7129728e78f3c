"""Access to request bodies that local clients pass in shared memory."""

from __future__ import annotations

from collections import OrderedDict
from weakref import WeakKeyDictionary

from core.env import Env
from core.rpc.link import ServerConnection

MAPPINGS_MAX = 32  # Mappings cached per client. A client uses fewer at a time.


class SharedMemoryCache:
    """Cache of clients' shared memory mappings, kept while they are connected."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._mappings: WeakKeyDictionary[ServerConnection, OrderedDict[str, memoryview]] = (
            WeakKeyDictionary()
        )

    def body(self, connection: ServerConnection, handle: str, length: int) -> memoryview | None:
        """Return the first `length` bytes of shared memory, or None if unreadable.

        The bytes stay valid until the client receives its reply.
        """
        mappings = self._mappings.setdefault(connection, OrderedDict())
        memory = mappings.get(handle)
        if memory is None:
            memory = self._env.open_memory(handle)
            if memory is None:
                return None
            mappings[handle] = memory
            if len(mappings) > MAPPINGS_MAX:
                mappings.popitem(last=False)
        mappings.move_to_end(handle)
        return memory[:length] if length <= len(memory) else None
