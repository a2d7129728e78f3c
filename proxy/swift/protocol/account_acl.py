"""Swift account ACLs: `X-Account-Access-Control`, a JSON object of three lists. Pure.

`admin` grants full access to the account, `read-write` full access to its contents, and `read-only`
read access (OpenStack docs, "Access Control Lists", account ACLs). Only owners and administrators
can see the header.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

import msgspec

from core.decoding import DECODE_ERRORS
from proxy.swift.protocol.errors import SwiftError

ATTRIBUTE = "swift:access"
HEADER = b"x-account-access-control"
LEVELS = ("admin", "read-write", "read-only")


class Grant(NamedTuple):
    """The access that an account ACL grants to a caller."""

    admin: bool
    write: bool
    read: bool


NO_ACCESS = Grant(admin=False, write=False, read=False)


def normalize(text: str) -> str:
    """Return a header as canonical JSON, or "" if it grants nothing.

    Raise SwiftError 400 if it is invalid.
    """
    if not text:
        return ""
    try:
        document = msgspec.json.decode(text)
    except DECODE_ERRORS:
        raise invalid_acl(f"Syntax error in input ({text!r})", text) from None
    if not isinstance(document, dict):
        raise invalid_acl(f"Syntax error in input ({text!r})", text)
    for key, names in document.items():
        quoted = msgspec.json.encode(key).decode()
        if key not in LEVELS:
            raise invalid_acl(f"Key {quoted} not recognized", text)
        if not isinstance(names, list):
            raise invalid_acl(f"Value for key {quoted} must be a list", text)
        if not all(isinstance(name, str) for name in names):
            raise invalid_acl(f"Elements of {quoted} list must be strings", text)
    granted = {key: document[key] for key in sorted(document) if document[key]}
    return msgspec.json.encode(granted).decode() if granted else ""


def invalid_acl(reason: str, text: str) -> SwiftError:
    """Return a 400 error that quotes the invalid input."""
    return SwiftError(400, f"X-Account-Access-Control invalid: {reason}\n\nInput: {text}\n")


def lists_of(stored: str) -> dict[str, list[str]]:
    """Decode a stored ACL into lists of names by access level."""
    return msgspec.json.decode(stored, type=dict[str, list[str]])


def grant_of(lists: Mapping[str, list[str]], groups: Collection[str]) -> Grant:
    """Return the access that an ACL grants to a caller identified by `groups`."""
    admin, write, read = (any(name in groups for name in lists.get(level, ())) for level in LEVELS)
    return Grant(admin, admin or write, admin or write or read)
