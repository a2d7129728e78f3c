"""Field and body types that several Compute API requests share. Pure.

Like Nova, they accept numbers given as strings.
"""

from __future__ import annotations

import re
from typing import Annotated, TypedDict

import msgspec

from core.api.fields import Integer, ShortText
from core.api.validation import between, check, closed, coerce, length, matches
from core.json_types import JsonObject

INT_MAX = 0x7FFFFFFF
FLOAT_MAX = 3.40282e38
PRINTABLE = re.compile(r"[^\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]*")
TAG_CHARS = 60
TAG_COUNT_MAX = 50


def _check_printable(value: str) -> None:
    if not PRINTABLE.fullmatch(value):
        raise ValueError("contains characters that are not allowed")


def _check_name(value: str) -> None:
    _check_printable(value)
    if not value.strip():
        raise ValueError("is blank")


def _check_trimmed(value: str) -> None:
    if value != value.strip():
        raise ValueError("has leading or trailing whitespace")


PRINTABLE_NAME = check(_check_name)
NULL_AS_EMPTY = coerce(lambda value: {} if value is None else value)  # For optional arguments.

NonEmptyText = Annotated[str, length(1, 255)]
PrintableName = Annotated[NonEmptyText, PRINTABLE_NAME]
TrimmedName = Annotated[PrintableName, check(_check_trimmed)]
Description = Annotated[ShortText, check(_check_printable)]
Tag = Annotated[str, length(1, TAG_CHARS), matches(r"[^,/]*")]
PositiveInteger = Annotated[Integer, between(1, INT_MAX)]
NonNegativeInteger = Annotated[Integer, between(0, INT_MAX)]
IntegerOrMinusOne = Annotated[Integer, between(-1, INT_MAX)]
PositiveNumber = Annotated[float, msgspec.Meta(gt=0, le=FLOAT_MAX)]
MetadataKey = Annotated[NonEmptyText, matches(r"[a-zA-Z0-9-_:. ]+")]
MetadataItems = dict[MetadataKey, ShortText]
# The arguments are usually null, but some clients send an object or a string.
NoArguments = JsonObject | str | None


@closed
class MetadataBody(TypedDict):
    """The body that sets several metadata items of a server or an image."""

    metadata: MetadataItems


@closed
class MetaBody(TypedDict):
    """The body that sets one metadata item."""

    meta: MetadataItems
