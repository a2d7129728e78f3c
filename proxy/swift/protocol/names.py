"""Parsing of Swift paths into account, container and object, and name limits. Pure.

As in Swift, the whole path is percent-decoded before it is split, so `%2F` separates like `/`.
Names are opaque UTF-8: `..`, `//` and trailing slashes in object names have no special meaning.
"""

from __future__ import annotations

from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from core import limits
from proxy.swift.protocol.errors import SwiftError

BAD_NAME = "Invalid UTF8 or contains NULL"
VERSIONS = ("v1", "v1.0")


class Target(NamedTuple):
    """The resource that a path names. `container` and `name` are empty if absent."""

    account: str
    container: str
    name: str


def decode(text: str) -> str:
    """Percent-decode a string. Raise SwiftError 412 for invalid UTF-8 or NUL."""
    if "%" not in text:
        if "\0" in text:
            raise SwiftError(412, BAD_NAME)
        return text
    try:
        decoded = unquote_to_bytes(text).decode()
    except UnicodeDecodeError:
        raise SwiftError(412, BAD_NAME) from None
    if "\0" in decoded:
        raise SwiftError(412, BAD_NAME)
    return decoded


def parse_path(path: str) -> Target:
    """Parse `/v1/account[/container[/object]]`, or raise SwiftError 404 or 412."""
    parts = decode(path).split("/", 4)
    if len(parts) < 2 or parts[1] not in VERSIONS:
        raise SwiftError(404)
    if len(parts) == 2 or (len(parts) == 3 and not parts[2]):
        raise SwiftError(412, "Bad URL", html=True)
    account = parts[2]
    container = parts[3] if len(parts) > 3 else ""
    name = parts[4] if len(parts) > 4 else ""
    if not account or (name and not container):
        raise SwiftError(404)
    return Target(account, container, name)


def quoted(name: str) -> str:
    """Percent-encode a path or name, preserving `/` and any undecodable bytes."""
    return quote(name, errors="surrogateescape")


def is_name(text: str) -> bool:
    """Return True if text decoded with `surrogateescape` was UTF-8 without NUL."""
    return "\0" not in text and not any("\ud800" <= char <= "\udfff" for char in text)


def check_container(container: str) -> None:
    """Reject a container name longer than Swift's limit of 256 bytes."""
    size = len(container.encode())
    if size > limits.CONTAINER_NAME_BYTES_MAX:
        raise SwiftError(
            400,
            f"Container name length of {size} longer than {limits.CONTAINER_NAME_BYTES_MAX}",
            html=True,
        )


def check_object(name: str) -> None:
    """Reject an object name longer than Swift's limit of 1024 bytes."""
    if len(name) * 4 <= limits.OBJECT_NAME_BYTES_MAX:
        return
    size = len(name.encode())
    if size > limits.OBJECT_NAME_BYTES_MAX:
        raise SwiftError(
            400, f"Object name length of {size} longer than {limits.OBJECT_NAME_BYTES_MAX}"
        )


def split_pair(value: str, header: str) -> tuple[str, str]:
    """Split a header such as `Destination` into container and object.

    The value must be percent-encoded `[/]container/object`. Otherwise, raise SwiftError 412.
    """
    container, slash, name = decode(value.removeprefix("/")).partition("/")
    if not (container and slash and name):
        raise SwiftError(
            412, f"{header} header must be of the form <container name>/<object name>", html=True
        )
    return container, name


def check_account_header(value: str) -> str:
    """Return the account in `Destination-Account` or `X-Copy-From-Account`.

    Raise SwiftError 412 if it is invalid.
    """
    account = decode(value)
    if not account:
        raise SwiftError(412, "Account name cannot be empty", html=True)
    if "/" in account:
        raise SwiftError(412, "Account name cannot contain slashes", html=True)
    return account
