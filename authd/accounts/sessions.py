"""Temporary keys: a session token holds all that there is to know of one, sealed, so nothing is stored and nothing has to be removed.

A session lives by the access key that it was asked for with: it ends with that key, and never after the session that asked for it.
"""

from __future__ import annotations

import base64
import binascii
from typing import NamedTuple

import msgspec

from authd.credential.vault import Vault
from authd.service import Service
from core.errors import Corrupt

TOKEN_CHARS_MAX = 8192
ACCESS = "ASIA"  # how access keys of sessions begin
SECOND_US = 1_000_000


class Session(msgspec.Struct, array_like=True, frozen=True):
    """What a token says. `parent` is a lasting access key.

    `role_id`: of the assumed role, under the session's `name` and no more than its `policy` allows ("" for all). `ends_us` is exclusive.
    """

    secret: str
    parent: str
    ends_us: int
    role_id: str = ""
    name: str = ""
    policy: str = ""


class IssuedSession(NamedTuple):
    """A session as its user gets it."""

    access: str
    token: str
    session: Session


def make(
    authority: Service,
    parent: str,
    seconds: int,
    *,
    ends_us: int = 0,
    role_id: str = "",
    name: str = "",
    policy: str = "",
) -> IssuedSession:
    """A new session for so long, but not beyond `ends_us` (0: no other end)."""
    end_us = authority.now_us() + seconds * SECOND_US
    random = authority.env.random_bytes
    access = ACCESS + base64.b32encode(random(10)).decode()
    secret = base64.b64encode(random(30)).decode()
    session = Session(secret, parent, min(end_us, ends_us or end_us), role_id, name, policy)
    blob = msgspec.json.encode(session).decode()
    sealed = authority.vault.seal(_name(access), blob)
    return IssuedSession(access, base64.b64encode(sealed).decode(), session)


def opened(vault: Vault, access: str, token: str) -> Session | None:
    """The session of an access key, None when the token is not of it."""
    if len(token) > TOKEN_CHARS_MAX or not access.startswith(ACCESS):
        return None
    try:
        sealed = base64.b64decode(token, validate=True)
        return msgspec.json.decode(vault.open(_name(access), sealed), type=Session)
    except (Corrupt, binascii.Error, ValueError):
        return None


def _name(access: str) -> str:
    """What the token is bound to; no credential's id looks like it."""
    return f"session {access}"
