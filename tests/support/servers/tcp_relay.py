"""A TCP relay in front of PostgreSQL that fails like a load balancer or a network."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable
from typing import Self

import sqlalchemy as sa


class Relay:
    """A relay on a loopback port, with its own thread. `url` reaches the database through it.

    Args:
        url: The URL from `PostgresServer.new_database`.
    """

    def __init__(self, url: str) -> None:
        direct = sa.make_url(url)
        self._socket = f"{direct.query['host']}/.s.PGSQL.5432"
        self._is_refusing = False
        self._is_stalling = False
        self._stall_marker = b""
        self._writers: set[asyncio.StreamWriter] = set()
        self._stalled: set[asyncio.StreamWriter] = set()
        self._tasks: set[asyncio.Task[None] | None] = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        listening = asyncio.start_server(self._serve, "127.0.0.1", 0)
        self._server = asyncio.run_coroutine_threadsafe(listening, self._loop).result()
        port = self._server.sockets[0].getsockname()[1]
        self.url = str(direct.set(host="127.0.0.1", port=port, query={}))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        async def stop() -> None:
            self._server.close()
            self._close_all()
            await asyncio.gather(*filter(None, self._tasks))

        asyncio.run_coroutine_threadsafe(stop(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def drop(self) -> None:
        """Close all connections, and each new one at once, as HAProxy does without a server."""
        self._is_refusing = True
        self._call(self._close_all)

    def stall(self) -> None:
        """Discard the data of all connections, including new ones. They never work again."""
        self._is_stalling = True
        self._call(lambda: self._stalled.update(self._writers))

    def stall_after(self, marker: bytes) -> None:
        """Stall the connection that next sends `marker`, once the server has received it."""
        self._stall_marker = marker

    @property
    def has_stalled(self) -> bool:
        """True unless `stall_after` is still waiting for its marker."""
        return not self._stall_marker

    def heal(self) -> None:
        """Relay new connections again."""
        self._is_refusing = self._is_stalling = False

    def _call(self, function: Callable[[], None]) -> None:
        async def call() -> None:
            function()

        asyncio.run_coroutine_threadsafe(call(), self._loop).result()

    def _close_all(self) -> None:
        for writer in self._writers:
            writer.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        if self._is_refusing:
            client.close()
            return
        self._tasks.add(asyncio.current_task())
        server_reader, server = await asyncio.open_unix_connection(self._socket)
        self._writers |= {client, server}
        if self._is_stalling:
            self._stalled |= {client, server}
        await asyncio.gather(
            self._forward(reader, client, server), self._forward(server_reader, server, client)
        )

    async def _forward(
        self,
        reader: asyncio.StreamReader,
        source: asyncio.StreamWriter,
        target: asyncio.StreamWriter,
    ) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                if target not in self._stalled and not target.is_closing():
                    target.write(data)
                if self._stall_marker and self._stall_marker in data:
                    self._stall_marker = b""
                    self._stalled |= {source, target}
        source.close()
        if target not in self._stalled:  # A stalled peer does not learn of the end either.
            target.close()
