"""The callers of the volume exploit tests."""

from __future__ import annotations

from tests.support.static_authenticator import Claims, seal

FAR_FUTURE = 2**40
OWNER = {b"x-auth-token": seal(b"k" * 32, Claims("bob", "AUTH_bob", False, FAR_FUTURE)).encode()}
ADMIN = {b"x-auth-token": seal(b"k" * 32, Claims("admin", "AUTH_admin", True, FAR_FUTURE)).encode()}
