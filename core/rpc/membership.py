"""The cluster's membership list, with its current and removed nodes. Pure.

The primary node, or any controller node, signs each version of the list. Other nodes forward it
byte for byte, because a newer release may add fields that they do not know. A removed name is
rejected forever and never reused.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Conflict, Corrupt, NotFound, Refused

NODE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}\Z")
ADDRESS = re.compile(r"(tls|tcp):(\[[0-9A-Fa-f:.]{2,45}\]|[A-Za-z0-9._-]{1,253}):([0-9]{1,5})\Z")
MEMBERS_MAX = 10_000
PREFIX = b"ringstack roster\x00"


class Member(msgspec.Struct, frozen=True):
    """A node's name in the ring, its noded address, and its zone and region."""

    name: str
    address: str
    zone: int
    ring_region: int


class Membership(msgspec.Struct, frozen=True):
    """The cluster's nodes in joining order, and the names of removed nodes.

    Attributes:
        keeper: The name of the primary node.
        controllers: The nodes that hold the CA key and can become the primary node. High
            availability is enabled if there are any (see `ringstack.noded.cluster_state`).
    """

    version: int
    keeper: str
    members: tuple[Member, ...]
    removed: tuple[str, ...] = ()
    controllers: tuple[str, ...] = ()

    @property
    def clock_arbiter(self) -> str:
        """The node whose clock counts as right if there are only two, or else ""."""
        return self.keeper if len(self.members) == 2 else ""

    def member(self, name: str) -> Member | None:
        """Return the member with the given name, or None."""
        return next((entry for entry in self.members if entry.name == name), None)

    def admits(self, name: str) -> bool:
        """Return True if a certificate with this node name is accepted."""
        return name not in self.removed and self.member(name) is not None

    def with_member(self, member: Member) -> Membership:
        """Return the next version of the list, with a node added.

        Raises:
            Refused: The node is invalid or the list is full.
            Conflict: The name or address is taken, or the name was removed.
        """
        check_member(member)
        if member.name in self.removed:
            raise Conflict("NodeRemoved", f"node {member.name} was removed: choose another name")
        if self.member(member.name) is not None:
            raise Conflict("NodeExists", f"node {member.name} already exists")
        if any(existing.address == member.address for existing in self.members):
            raise Conflict("AddressTaken", f"another node listens at {member.address}")
        if len(self.members) >= MEMBERS_MAX:
            raise Refused("TooManyNodes", f"a cluster can have at most {MEMBERS_MAX} nodes")
        return msgspec.structs.replace(
            self, version=self.version + 1, members=(*self.members, member)
        )

    def with_address(self, name: str, address: str) -> Membership:
        """Return the next version of the list, with a node's address changed.

        Raises:
            NotFound: The node is unknown.
            Refused: The address is invalid.
            Conflict: The address is taken.
        """
        current = self.member(name)
        if current is None:
            raise NotFound("UnknownNode", f"there is no node {name}")
        updated = msgspec.structs.replace(current, address=address)
        check_member(updated)
        if any(existing.address == address for existing in self.members):
            raise Conflict("AddressTaken", f"another node listens at {address}")
        members = tuple(updated if existing.name == name else existing for existing in self.members)
        return msgspec.structs.replace(self, version=self.version + 1, members=members)

    def with_controllers(self, controllers: Sequence[str], keeper: str) -> Membership:
        """Return the next version of the list, with these controllers and this primary node.

        Raises:
            NotFound: A controller is unknown.
            Refused: The primary node is not among the controllers.
        """
        for name in controllers:
            if self.member(name) is None:
                raise NotFound("UnknownNode", f"there is no node {name}")
        if keeper not in controllers:
            names = ", ".join(controllers)
            raise Refused(
                "NotController", f"primary node {keeper} must be one of the controllers ({names})"
            )
        return msgspec.structs.replace(
            self,
            version=self.version + 1,
            keeper=keeper,
            controllers=tuple(dict.fromkeys(controllers)),
        )

    def without(self, name: str) -> Membership:
        """Return the next version of the list, with a node permanently removed.

        Raises:
            NotFound: The node is unknown.
            Refused: The node is the primary node or a controller.
        """
        if self.member(name) is None:
            raise NotFound("UnknownNode", f"there is no node {name}")
        if name in self.controllers:
            raise Refused(
                "Controller",
                f"{name} is a controller node and cannot be removed: first move that role with "
                f"`ringstack ha replace {name} NEW_NODE`",
            )
        if name == self.keeper:
            raise Refused(
                "Keeper",
                f"{name} is the primary node and cannot be removed: it holds the cluster's CA key",
            )
        return msgspec.structs.replace(
            self,
            version=self.version + 1,
            members=tuple(existing for existing in self.members if existing.name != name),
            removed=(*self.removed, name),
        )


def check_member(member: Member) -> None:
    """Raise Refused if a node's name or address is malformed."""
    if NODE_NAME.match(member.name) is None:
        raise Refused(
            "InvalidNode", f"{member.name!r} is not 1 to 64 letters, digits, '.', '_' or '-'"
        )
    match = ADDRESS.match(member.address)
    if match is None or not 0 < int(match[3]) <= 65_535:
        raise Refused(
            "InvalidNode", f"{member.address!r} is neither tls:HOST:PORT nor tcp:HOST:PORT"
        )


class Signed(NamedTuple):
    """A membership list and the primary node's signature of it."""

    roster: Membership
    signature: bytes


class _Document(msgspec.Struct, frozen=True):
    roster: Membership
    signature: bytes


class _RawDocument(msgspec.Struct, frozen=True):
    roster: msgspec.Raw


def signed_bytes(membership: Membership) -> bytes:
    """Return the deterministic byte string that is signed for a membership list."""
    return PREFIX + msgspec.json.encode(membership)


def signed_payload(data: bytes | memoryview) -> bytes:
    """Return the signed bytes of a membership file, including any unknown fields."""
    document = msgspec.json.decode(data, type=_RawDocument)
    return PREFIX + msgspec.json.format(bytes(document.roster), indent=-1)


def encode_signed(signed: Signed) -> bytes:
    """Encode a signed membership list as indented JSON."""
    document = _Document(signed.roster, signed.signature)
    return msgspec.json.format(msgspec.json.encode(document), indent=2) + b"\n"


def decode_signed(data: bytes | memoryview) -> Signed:
    """Decode a membership file without verifying its signature.

    Raises:
        Corrupt: The file is malformed.
    """
    try:
        document = msgspec.json.decode(data, type=_Document)
        for member in document.roster.members:
            check_member(member)
    except (*DECODE_ERRORS, Refused) as error:
        raise Corrupt("CorruptRoster", f"the membership list is corrupt: {error}") from None
    return Signed(document.roster, document.signature)
