"""Server side of the NBD handshake. Pure.

`Negotiation.feed` consumes bytes, returns the reply bytes and finally sets the negotiated
parameters.

A client is disconnected (`ProtocolViolation`) if it violates the protocol, sends more than
MAX_OPTIONS options or announces an oversized option. If TLS is required, the server reveals nothing
else before TLS starts, not even the export names.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import NamedTuple

from blockd.nbd import wire
from blockd.nbd.wire import Info, Option, OptionReader, Reply, Transmission
from core.errors import Corrupt

MAX_OPTIONS = 256
ALLOCATION = "base:allocation"
CHANGED_SINCE = "ringstack:changed-since:"  # Followed by a snapshot name.
MINIMUM_BLOCK = 1
PREFERRED_BLOCK = 4096


class ExportOffer(NamedTuple):
    """An export as advertised in the handshake.

    `snapshots` lists the names allowed in `CHANGED_SINCE` contexts.
    """

    name: str
    size: int
    flags: Transmission
    description: str = ""
    snapshots: tuple[str, ...] = ()


class NegotiatedOptions(NamedTuple):
    """The negotiated parameters for the transmission phase.

    `contexts` maps metadata context IDs to names.
    """

    name: str
    structured: bool
    extended: bool
    contexts: dict[int, str]


class ProtocolViolation(Corrupt):
    """Protocol violation by the client, after which the connection must be closed."""

    def __init__(self, message: str) -> None:
        super().__init__("BrokenHandshake", message)


FindExport = Callable[[str], ExportOffer | None]


class Negotiation:
    """Handshake state of one connection.

    The two callbacks find an export by name, and list the exports that this client may see.
    """

    def __init__(
        self,
        find: FindExport,
        list_exports: Callable[[], Sequence[ExportOffer]],
        *,
        tls: bool,
    ) -> None:
        self._find = find
        self._list_exports = list_exports
        self._tls = tls
        self._tls_satisfied = not tls
        self._buffer = bytearray()
        self._flags: int | None = None
        self._option_count = 0
        self._structured = False
        self._extended = False
        self._contexts: tuple[str, dict[int, str]] = ("", {})
        self.negotiated: NegotiatedOptions | None = None
        # Set when the client's TLS handshake follows the pending reply.
        self.start_tls = False
        self.closed = False

    @staticmethod
    def greeting() -> bytes:
        """Return the server's initial greeting."""
        return wire.MAGIC + wire.OPTION_MAGIC + struct.pack(">H", wire.HANDSHAKE_FLAGS)

    def on_tls_established(self) -> None:
        """Record that TLS is established and reset negotiated state, as NBD requires."""
        self._tls_satisfied = True
        self.start_tls = False
        self._structured = self._extended = False
        self._contexts = ("", {})
        self._buffer.clear()

    def feed(self, data: bytes) -> bytes:
        """Consume bytes from the client and return the reply bytes.

        Once `negotiated` is set, `take_remaining()` returns the bytes that followed the last
        option.

        Raises:
            ProtocolViolation: The client violated the protocol.
        """
        self._buffer += data
        reply = bytearray()
        if self._flags is None:
            if len(self._buffer) < 4:
                return b""
            self._flags = int.from_bytes(self._consume(4), "big")
            if self._flags & ~wire.HANDSHAKE_FLAGS:
                raise ProtocolViolation("the client set unknown flags")
            if not self._flags & wire.CLIENT_FIXED_NEWSTYLE:
                raise ProtocolViolation("the client does not support the fixed newstyle handshake")
        while self.negotiated is None and not self.closed and not self.start_tls:
            option = self._next_option()
            if option is None:
                break
            reply += self._reply_to_option(*option)
        return bytes(reply)

    def take_remaining(self) -> bytes:
        """Return the buffered bytes that follow the handshake."""
        return self._consume(len(self._buffer))

    def _consume(self, count: int) -> bytes:
        data = bytes(self._buffer[:count])
        del self._buffer[:count]
        return data

    def _next_option(self) -> tuple[int, bytes] | None:
        if len(self._buffer) < wire.OPTION.size:
            return None
        magic, option, length = wire.OPTION.unpack_from(self._buffer)
        if magic != wire.OPTION_MAGIC:
            raise ProtocolViolation("an option has an invalid magic number")
        if length > wire.OPTION_BYTES_MAX:
            raise ProtocolViolation("an option is too long")
        if len(self._buffer) < wire.OPTION.size + length:
            return None
        self._option_count += 1
        if self._option_count > MAX_OPTIONS:
            raise ProtocolViolation("too many options")
        self._consume(wire.OPTION.size)
        return option, self._consume(length)

    def _reply_to_option(self, option: int, data: bytes) -> bytes:
        if not self._tls_satisfied and option not in {Option.STARTTLS, Option.ABORT}:
            if option == Option.EXPORT_NAME:
                raise ProtocolViolation("TLS is required")
            return wire.option_reply(option, Reply.ERR_TLS_REQD, b"TLS is required")
        try:
            return self._handle(option, data)
        except ProtocolViolation:
            raise
        except Corrupt as error:
            return wire.option_reply(option, Reply.ERR_INVALID, error.message.encode())

    def _handle(self, option: int, data: bytes) -> bytes:
        match option:
            case Option.EXPORT_NAME:
                return self._export_name(data)
            case Option.ABORT:
                self.closed = True
                return wire.option_reply(option, Reply.ACK)
            case Option.LIST:
                return self._list(data)
            case Option.STARTTLS:
                return self._starttls(data)
            case Option.INFO | Option.GO:
                return self._go(option, data)
            case Option.STRUCTURED_REPLY:
                OptionReader(data).end()
                if self._extended:
                    return wire.option_reply(option, Reply.ERR_EXT_HEADER_REQD)
                self._structured = True
                return wire.option_reply(option, Reply.ACK)
            case Option.EXTENDED_HEADERS:
                OptionReader(data).end()
                self._structured = self._extended = True
                return wire.option_reply(option, Reply.ACK)
            case Option.LIST_META_CONTEXT | Option.SET_META_CONTEXT:
                return self._meta(option, data)
        return wire.option_reply(option, Reply.ERR_UNSUP)

    def _export_name(self, data: bytes) -> bytes:
        if len(data) > wire.NAME_BYTES_MAX:
            raise ProtocolViolation("a name is longer than 4096 bytes")
        offer = self._find(data.decode(errors="replace"))
        if offer is None:
            raise ProtocolViolation("there is no such export")
        assert self._flags is not None
        self._select_export(offer)
        zeroes = b"" if self._flags & wire.CLIENT_NO_ZEROES else bytes(124)
        return struct.pack(">QH", offer.size, self._flags_of(offer)) + zeroes

    def _select_export(self, offer: ExportOffer) -> None:
        name, contexts = self._contexts
        export_contexts = contexts if name == offer.name else {}
        self.negotiated = NegotiatedOptions(
            offer.name, self._structured, self._extended, export_contexts
        )

    def _flags_of(self, offer: ExportOffer) -> int:
        flags = offer.flags
        if not self._structured:
            flags &= ~Transmission.SEND_DF
        return int(flags)

    def _list(self, data: bytes) -> bytes:
        OptionReader(data).end()
        replies = bytearray()
        for offer in self._list_exports():
            name = offer.name.encode()
            payload = struct.pack(">I", len(name)) + name + offer.description.encode()
            replies += wire.option_reply(Option.LIST, Reply.SERVER, payload)
        return bytes(replies) + wire.option_reply(Option.LIST, Reply.ACK)

    def _starttls(self, data: bytes) -> bytes:
        OptionReader(data).end()
        if not self._tls:
            return wire.option_reply(
                Option.STARTTLS, Reply.ERR_POLICY, b"TLS is not supported on this socket"
            )
        if self._tls_satisfied:
            return wire.option_reply(
                Option.STARTTLS, Reply.ERR_INVALID, b"TLS is already established"
            )
        if self._buffer:
            raise ProtocolViolation("the client sent data before TLS was set up")
        self.start_tls = True
        return wire.option_reply(Option.STARTTLS, Reply.ACK)

    def _go(self, option: int, data: bytes) -> bytes:
        fields = OptionReader(data)
        name = fields.text()
        requested_infos = {fields.number(2) for _ in range(fields.number(2))}
        fields.end()
        offer = self._find(name)
        if offer is None:
            return wire.option_reply(option, Reply.ERR_UNKNOWN, b"there is no such export")
        infos = [struct.pack(">HQH", Info.EXPORT, offer.size, self._flags_of(offer))]
        if Info.NAME in requested_infos:
            infos.append(struct.pack(">H", Info.NAME) + offer.name.encode())
        if Info.DESCRIPTION in requested_infos and offer.description:
            infos.append(struct.pack(">H", Info.DESCRIPTION) + offer.description.encode())
        sizes = (MINIMUM_BLOCK, PREFERRED_BLOCK, wire.PAYLOAD_BYTES_MAX)
        infos.append(struct.pack(">HIII", Info.BLOCK_SIZE, *sizes))
        if option == Option.GO:
            self._select_export(offer)
        replies = [wire.option_reply(option, Reply.INFO, info) for info in infos]
        return b"".join(replies) + wire.option_reply(option, Reply.ACK)

    def _meta(self, option: int, data: bytes) -> bytes:
        fields = OptionReader(data)
        name = fields.text()
        queries = [fields.text() for _ in range(fields.number(4))]
        fields.end()
        setting = option == Option.SET_META_CONTEXT
        if setting:
            self._contexts = ("", {})
            if not self._structured:
                return wire.option_reply(
                    option,
                    Reply.ERR_INVALID,
                    b"structured replies must be negotiated before metadata contexts",
                )
        offer = self._find(name)
        if offer is None:
            return wire.option_reply(option, Reply.ERR_UNKNOWN, b"there is no such export")
        names = matching_contexts(queries, offer, listing=not setting)
        if setting:
            self._contexts = (offer.name, dict(enumerate(names, 1)))
        replies = bytearray()
        for number, context in enumerate(names, 1):
            payload = struct.pack(">I", number if setting else 0) + context.encode()
            replies += wire.option_reply(option, Reply.META_CONTEXT, payload)
        return bytes(replies) + wire.option_reply(option, Reply.ACK)


def matching_contexts(queries: Sequence[str], offer: ExportOffer, *, listing: bool) -> list[str]:
    """Return the metadata contexts of an export that match the queries.

    When `listing` is True, a query may name a namespace, and no queries means all contexts.
    """
    supported = [ALLOCATION, *(CHANGED_SINCE + name for name in offer.snapshots)]
    if listing and not queries:
        return supported
    matches = []
    for context in supported:
        for query in queries:
            exact = query == context
            in_namespace = listing and query.endswith(":") and context.startswith(query)
            if (exact or in_namespace) and context not in matches:
                matches.append(context)
    return matches
