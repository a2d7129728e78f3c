"""Validation, size and MD5 digest of message attributes.

Reference: Amazon SQS Developer Guide, "Message metadata".
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Any

from core.api.query_protocol import INVALID_XML_CHAR
from ringstack.services.queues.aws.protocol import invalid_value
from ringstack.services.queues.engine.payload import Attribute

ATTRIBUTES_MAX = 10
NAME_CHARS_MAX = 256
NUMBER_DIGITS_MAX = 38
ALLOWED_CHARACTERS = "#x9 | #xA | #xD | #x20 to #xD7FF | #xE000 to #xFFFD | #x10000 to #x10FFFF"
_NAME = re.compile(r"[\w-]+(\.[\w-]+)*")  # SQS also accepts letters outside ASCII.
_DATA_TYPE = re.compile(r"(String|Number|Binary)(\..+)?")
_NUMBER = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]{1,4})?")
_TOKEN = re.compile(r"[!-~]{1,128}")
_PRINTABLE_ASCII = b"\t\n\r" + bytes(range(0x20, 0x80))


def has_invalid_characters(text: str) -> bool:
    """Return True if a body or a value has a character outside `ALLOWED_CHARACTERS`."""
    if text.isascii():  # This is several times faster than the regular expression.
        return bool(text.encode().translate(None, _PRINTABLE_ASCII))
    return INVALID_XML_CHAR.search(text) is not None


def is_valid_token(text: str) -> bool:
    """Return True for a valid message group ID, deduplication ID or receive attempt ID."""
    return _TOKEN.fullmatch(text) is not None


def parse_attributes(raw: Mapping[str, Any]) -> dict[str, Attribute]:
    """Validate attributes that have a `DataType`, and a `StringValue` or a base64 `BinaryValue`.

    Raises:
        QueryFault: An attribute is invalid, or there are too many (InvalidParameterValue).
    """
    if len(raw) > ATTRIBUTES_MAX:
        raise invalid_value(
            f"Number of message attributes [{len(raw)}] exceeds the allowed maximum "
            f"[{ATTRIBUTES_MAX}]."
        )
    return {_checked_name(name): _parse_value(name, value) for name, value in raw.items()}


def attributes_size(attributes: Mapping[str, Attribute]) -> int:
    """Return the bytes that attributes add to the size of a message."""
    return sum(
        len(name.encode()) + len(attribute.data_type.encode()) + len(attribute.value)
        for name, attribute in attributes.items()
    )


def attributes_md5(attributes: Mapping[str, Attribute]) -> str:
    """Return the `MD5OfMessageAttributes`, which SDKs verify."""
    digest = hashlib.md5(usedforsecurity=False)
    for name, attribute in sorted(attributes.items()):
        transport = b"\2" if attribute.data_type.startswith("Binary") else b"\1"
        digest.update(_with_length(name.encode()) + _with_length(attribute.data_type.encode()))
        digest.update(transport + _with_length(attribute.value))
    return digest.hexdigest()


def _with_length(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


def _checked_name(name: str) -> str:
    if len(name.encode(errors="replace")) > NAME_CHARS_MAX:
        raise invalid_value(
            f"Message (user) attribute name must not exceed {NAME_CHARS_MAX} bytes."
        )
    if name.lower().startswith(("aws.", "amazon.")):
        raise invalid_value(
            "You can't use message attribute names beginning with 'AWS.' or 'Amazon.'. These "
            "strings are reserved for internal use."
        )
    if not _NAME.fullmatch(name):
        raise invalid_value(
            f"Message (user) attribute name '{name}' is invalid. It can contain only alphanumeric "
            "characters, hyphens, underscores and periods. A period cannot be first, last or "
            "repeated."
        )
    return name


def _parse_value(name: str, raw: Any) -> Attribute:
    subject = f"Message (user) attribute '{name}'"
    data_type = raw.get("DataType") if isinstance(raw, dict) else None
    if not data_type or not isinstance(data_type, str):
        raise invalid_value(f"{subject} must contain a non-empty attribute type.")
    match = _DATA_TYPE.fullmatch(data_type) if len(data_type) <= NAME_CHARS_MAX else None
    if match is None or has_invalid_characters(data_type):
        raise invalid_value(
            f"The type of message (user) attribute '{name}' is invalid. You must use only the "
            "following supported type prefixes: Binary, Number, String."
        )
    field = "BinaryValue" if match[1] == "Binary" else "StringValue"
    others = sorted(key for key, value in raw.items() if value and key not in {"DataType", field})
    if others and "List" in others[0]:
        raise invalid_value("Message attribute list values are not supported.")
    if others:
        raise invalid_value(f"{subject} with type '{match[1]}' must use only field '{field}'.")
    text = raw.get(field)
    if not text or not isinstance(text, str):
        raise invalid_value(f"{subject} must contain a non-empty value of type '{match[1]}'.")
    if match[1] == "Binary":
        try:
            return Attribute(data_type, base64.b64decode(text, validate=True))
        except ValueError:
            raise invalid_value(f"{subject} must contain a base64-encoded value.") from None
    if has_invalid_characters(text):
        raise invalid_value(
            f"{subject} contains an invalid character. Allowed characters: {ALLOWED_CHARACTERS}."
        )
    if match[1] == "Number" and not _is_number(text):
        raise invalid_value(
            f"Can't cast the value of message (user) attribute '{name}' to a number."
        )
    return Attribute(data_type, text.encode())


def _is_number(text: str) -> bool:
    if len(text) > NAME_CHARS_MAX or not _NUMBER.fullmatch(text):
        return False
    number = Decimal(text).copy_abs()
    is_in_range = not number or Decimal("1e-128") <= number <= Decimal("1e126")
    return is_in_range and len(bytes(number.as_tuple().digits).strip(b"\0")) <= NUMBER_DIGITS_MAX
