"""The filter between the source's libvirtd and the target's in a live migration. Pure.

Access to libvirtd equals root access, which a node certificate must not grant. The filter passes
only the calls of a peer-to-peer migration, for one guest, which must arrive paused. The guest's XML
may name only the host resources that the target's own definition names.

The wire format is libvirt's stable remote protocol (`remote_protocol.x`), in XDR (RFC 4506).
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterator
from typing import NamedTuple

from lxml import etree

from computed.agent.domain_xml import contained, parse_xml, serialize_xml
from core.errors import Refused

WORD = struct.Struct(">I")
HEADER = struct.Struct(">IIIIII")  # Program, version, procedure, type, serial and status.
MESSAGE_BYTES_MAX = 4 << 20
REMOTE_PROGRAM, KEEPALIVE_PROGRAM = 0x20008086, 0x6B656570
CALL = 0
OPEN, PREPARE, FINISH = 1, 303, 306
# Close, query a feature, list the authentication methods, get the URI, and (un)register for close.
HARMLESS_PROCEDURES = frozenset({2, 60, 66, 110, 360, 361})
LOCAL_URI = b"qemu:///system"
STRING_PARAMETER = 7
# The values of `virDomainMigrateFlags`.
LIVE, PEER_TO_PEER, PAUSED, CHANGE_PROTECTION, AUTO_CONVERGE = 1, 2, 32, 256, 8192
FLAGS = LIVE | PEER_TO_PEER | PAUSED | AUTO_CONVERGE

# Parts of the XML that describe only the guest's virtual hardware, and so may differ from a new
# definition, for example after a device was hot-plugged. `@` precedes an attribute.
GUEST_HARDWARE = re.compile(
    r"domain/(memory|currentMemory|vcpu|cpu|features|clock|sysinfo/system|os/type|os/boot"
    r"|devices/(controller|\w+/(address|alias|boot)|disk/(target|serial|readonly)"
    r"|interface/(mac|model|mtu)))([/@].*)?"
    r"|domain/devices/disk/(source(@index|@tls|/reconnect.*)|backingStore)"
)


class Expected(NamedTuple):
    """The only migration that a connection may perform."""

    name: str  # The name of the domain.
    memory_uri: str
    localize: Callable[[str], str]  # Returns the checked XML with this host's paths.


def _rejection(text: str) -> Refused:
    return Refused("NotMigration", f"the target rejected {text}")


class _Decoder:
    """A cursor in the arguments of a call."""

    def __init__(self, data: bytes) -> None:
        self.data, self.offset = data, HEADER.size

    def word(self) -> int:
        if self.offset + WORD.size > len(self.data):
            raise _rejection("a truncated libvirt call")
        self.offset += WORD.size
        return int(WORD.unpack_from(self.data, self.offset - WORD.size)[0])

    def string(self) -> bytes:
        length, start = self.word(), self.offset
        self.offset += length + -length % WORD.size
        return self.data[start : start + length]


def _encode_string(text: bytes) -> bytes:
    return WORD.pack(len(text)) + text + bytes(-len(text) % WORD.size)


def filter_message(message: bytes, expected: Expected) -> bytes:
    """Return the message to pass to libvirtd. Neither message includes its length.

    Raises:
        Refused: The message is not part of the expected migration.
        Corrupt: The guest's XML is invalid.
    """
    if len(message) < HEADER.size:
        raise _rejection("a truncated libvirt call")
    program, _, procedure, kind, _, _ = HEADER.unpack_from(message)
    if program == KEEPALIVE_PROGRAM:
        return message
    decoder = _Decoder(message)
    if program == REMOTE_PROGRAM and kind == CALL:
        if procedure in {PREPARE, FINISH}:
            return _filter_migration_call(decoder, expected, is_prepare=procedure == PREPARE)
        if procedure in HARMLESS_PROCEDURES or (
            procedure == OPEN and decoder.word() == 1 and decoder.string() == LOCAL_URI
        ):
            return message
    raise _rejection(f"the libvirt call {procedure}")


def _filter_migration_call(decoder: _Decoder, expected: Expected, *, is_prepare: bool) -> bytes:
    """Replace the parameters of a call with trusted ones, and check its flags."""
    received: dict[bytes, bytes] = {}
    for _ in range(decoder.word()):
        name = decoder.string()
        if decoder.word() != STRING_PARAMETER:
            raise _rejection(f"the migration parameter {name[:80]!r}")
        received[name] = decoder.string()
    parameters = {"destination_name": expected.name, "migrate_uri": expected.memory_uri}
    if is_prepare:
        xml = received.get(b"destination_xml", b"").decode(errors="replace")
        parameters["destination_xml"] = expected.localize(xml)
    rest = decoder.data[decoder.offset :]
    decoder.string()  # The cookie.
    flags = decoder.word()
    if not flags & PAUSED or flags & ~(FLAGS | CHANGE_PROTECTION):
        raise _rejection(f"the migration flags {flags:#x}")
    encoded = b"".join(
        _encode_string(name.encode()) + WORD.pack(STRING_PARAMETER) + _encode_string(text.encode())
        for name, text in parameters.items()
    )
    return decoder.data[: HEADER.size] + WORD.pack(len(parameters)) + encoded + rest


def _settings(element: etree._Element, parent: str = "") -> Iterator[tuple[str, str]]:
    """Yield the path and value of every element and attribute."""
    path = f"{parent}{element.tag!s}"
    yield path, (element.text or "").strip()
    for name, value in element.items():
        yield f"{path}@{name!s}", str(value)
    for child in element:
        yield from _settings(child, f"{path}/")


def checked_xml(xml: str, definition: str) -> str:
    """Return an incoming guest's XML if it needs only the host resources of its `definition`.

    The result names the guest's own user, even if the guest ran as root on the source.

    Raises:
        Refused: The XML has another setting.
        Corrupt: The XML is invalid.
    """
    root, allowed = parse_xml(contained(xml)), set(_settings(parse_xml(definition)))
    if parse_xml(xml).getroottree().docinfo.doctype:
        raise _rejection("XML with a document type")
    # libvirt generates these on each host.
    for element in root.xpath("resource | seclabel"):
        root.remove(element)
    for element in root.xpath("devices/channel/source"):
        element.attrib.pop("path", None)
    for element in root.xpath("devices/channel/target"):
        element.attrib.pop("state", None)
    for path, value in _settings(root):
        if (path, value) not in allowed and not GUEST_HARDWARE.fullmatch(path):
            raise _rejection(
                f"the guest's setting {path[:200]} = {value[:200]!r}, which its definition lacks; "
                "hard-reboot or cold-migrate the server"
            )
    if root.find("uuid") is None:
        raise _rejection("XML without a UUID")
    return contained(serialize_xml(root))
