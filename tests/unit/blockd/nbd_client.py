"""Minimal NBD client for requests that external tools cannot or will not send."""

from __future__ import annotations

import asyncio
import struct
from pathlib import Path
from typing import NamedTuple

from blockd.nbd import wire
from blockd.nbd.wire import Chunk, Command, Option


class OptionReply(NamedTuple):
    kind: int
    data: bytes


class StructuredReply(NamedTuple):
    """Structured reply: the error number (0 if none) and (type, payload) chunks."""

    error: int
    chunks: list[tuple[int, bytes]]


class NbdClient:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.structured = False
        self.extended = False
        self._cookie = 0

    @classmethod
    async def connect(cls, path: Path, flags: int = 3) -> NbdClient:
        client = cls(*await asyncio.open_unix_connection(str(path)))
        greeting = await client.reader.readexactly(18)
        assert greeting[:16] == wire.MAGIC + wire.OPTION_MAGIC
        client.writer.write(struct.pack(">I", flags))
        return client

    def send_option(self, option: int, data: bytes = b"") -> None:
        self.writer.write(wire.OPTION.pack(wire.OPTION_MAGIC, option, len(data)) + data)

    async def option(self, option: int, data: bytes = b"") -> list[OptionReply]:
        """Send an option and return all of its replies."""
        self.send_option(option, data)
        return await self.answers(option)

    async def answers(self, option: int) -> list[OptionReply]:
        replies = []
        while True:
            head = await self.reader.readexactly(wire.OPTION_REPLY.size)
            magic, replied_option, kind, length = wire.OPTION_REPLY.unpack(head)
            assert (magic, replied_option) == (wire.OPTION_REPLY_MAGIC, option)
            replies.append(OptionReply(kind, await self.reader.readexactly(length)))
            if kind == wire.Reply.ACK or kind & 0x80000000:
                return replies

    async def go(self, name: str, *, structured: bool = True, extended: bool = False) -> None:
        if structured and not extended:
            assert (await self.option(Option.STRUCTURED_REPLY))[-1].kind == wire.Reply.ACK
        if extended:
            assert (await self.option(Option.EXTENDED_HEADERS))[-1].kind == wire.Reply.ACK
        replies = await self.option(Option.GO, encode_string(name) + struct.pack(">H", 0))
        assert replies[-1].kind == wire.Reply.ACK, replies
        self.structured, self.extended = structured or extended, extended

    def send(
        self, command: int, offset: int = 0, length: int = 0, payload: bytes = b"", flags: int = 0
    ) -> int:
        self._cookie += 1
        if self.extended:
            if command == Command.WRITE:
                flags |= wire.Flag.PAYLOAD_LEN
            head = wire.EXTENDED_REQUEST.pack(
                wire.EXTENDED_REQUEST_MAGIC, flags, command, self._cookie, offset, length
            )
        else:
            head = wire.REQUEST.pack(
                wire.REQUEST_MAGIC, flags, command, self._cookie, offset, length
            )
        self.writer.write(head + payload)
        return self._cookie

    async def receive(self) -> tuple[int, StructuredReply]:
        """Read one complete structured reply, and return its cookie and chunks."""
        chunks: list[tuple[int, bytes]] = []
        error = 0
        while True:
            if self.extended:
                head = await self.reader.readexactly(wire.EXTENDED_REPLY.size)
                magic, flags, kind, cookie, _, length = wire.EXTENDED_REPLY.unpack(head)
                assert magic == wire.EXTENDED_REPLY_MAGIC
            else:
                head = await self.reader.readexactly(wire.STRUCTURED_REPLY.size)
                magic, flags, kind, cookie, length = wire.STRUCTURED_REPLY.unpack(head)
                assert magic == wire.STRUCTURED_REPLY_MAGIC
            payload = await self.reader.readexactly(length)
            if kind == Chunk.ERROR:
                error = struct.unpack_from(">I", payload)[0]
            chunks.append((kind, payload))
            if flags & wire.DONE:
                return cookie, StructuredReply(error, chunks)

    async def request(
        self, command: int, offset: int = 0, length: int = 0, payload: bytes = b"", flags: int = 0
    ) -> StructuredReply:
        sent_cookie = self.send(command, offset, length, payload, flags)
        cookie, reply = await self.receive()
        assert cookie == sent_cookie
        return reply

    async def read(self, offset: int, length: int) -> bytes:
        reply = await self.request(Command.READ, offset, length)
        assert reply.error == 0, reply
        data = bytearray(length)
        for kind, payload in reply.chunks:
            if kind == Chunk.OFFSET_DATA:
                at = struct.unpack_from(">Q", payload)[0] - offset
                data[at : at + len(payload) - 8] = payload[8:]
        return bytes(data)

    async def write(self, offset: int, data: bytes, flags: int = 0) -> StructuredReply:
        return await self.request(Command.WRITE, offset, len(data), data, flags)

    async def is_closed(self) -> bool:
        """Return True if the server has closed the connection."""
        try:
            return await self.reader.read() == b""
        except ConnectionResetError:
            return True

    def close(self) -> None:
        self.writer.close()


def encode_string(value: str) -> bytes:
    return struct.pack(">I", len(value.encode())) + value.encode()


def encode_context_queries(name: str, *contexts: str) -> bytes:
    return (
        encode_string(name)
        + struct.pack(">I", len(contexts))
        + b"".join(map(encode_string, contexts))
    )
