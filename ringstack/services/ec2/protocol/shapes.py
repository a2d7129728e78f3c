"""The parts of a botocore service model that define EC2's requests and responses. Pure."""

from __future__ import annotations

import msgspec

VERSION = "2016-11-15"


class Member(msgspec.Struct, frozen=True, rename="camel"):
    """A reference to a shape, with the names under which its value is transmitted."""

    shape: str
    location_name: str = ""
    query_name: str = ""


class Shape(msgspec.Struct, frozen=True):
    """A type. A structure has `members`, and a list has a `member`."""

    type: str
    members: dict[str, Member] = {}
    member: Member | None = None
    required: tuple[str, ...] = ()


class Operation(msgspec.Struct, frozen=True):
    """The request and response types of an action."""

    input: Member | None = None
    output: Member | None = None


class Model(msgspec.Struct, frozen=True):
    """Operations and shapes by name."""

    operations: dict[str, Operation]
    shapes: dict[str, Shape]
