"""Password hashing with argon2id.

Keystone's bcrypt and scrypt hashes can still be verified.

Hashing runs off the event loop, limited to `WORKERS` at a time, behind a fair queue
(`authd.login.fair_queue`). An unknown user is checked against a dummy hash, so that it takes as
long as a wrong password. Concurrent logins with the same secret share one verification.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import hmac

import argon2
import bcrypt
from argon2.low_level import Type

from authd.login.fair_queue import FairQueue
from authd.login.known_addresses import KnownAddresses, LoginSource
from core.env import Env

MEMORY_KIB = 19_456  # With two passes, OWASP's first recommendation; takes about 20 ms.
PASSES = 2
BCRYPT_BYTES_MAX = 72
WORKERS = 2


class Hasher:
    """Creation and verification of password hashes."""

    def __init__(self, env: Env, known_addresses: KnownAddresses) -> None:
        self._env = env
        self._known_addresses = known_addresses
        self._argon2 = argon2.PasswordHasher(PASSES, MEMORY_KIB, 1, type=Type.ID)
        self._dummy_hash = ""
        self._queue = FairQueue(WORKERS)
        self._in_progress: dict[tuple[LoginSource, str, str | None], asyncio.Task[bool]] = {}
        self.verified = 0  # Number of verifications, each of which takes the same time.

    async def hash(self, password: str, source: LoginSource) -> str:
        """Hash a password with argon2id, and return a string that includes the salt and costs.

        Call this only for authenticated clients. It waits in the same queue as `verify`.

        Raises:
            Fault: The client (`source`) has too many queued requests (429).
        """
        async with self._queue.slot(source, known_source=True):
            return await self.hash_now(password)

    async def hash_now(self, password: str) -> str:
        """Return a new hash without queuing, for internal use."""
        salt = self._env.random_bytes(16)
        return await self._env.offload(
            lambda: self._argon2.hash(password.encode("utf-8", "surrogatepass"), salt=salt)
        )

    def check_capacity(self, source: LoginSource) -> None:
        """Raise a 429 Fault if too many password checks are queued to accept one from `source`."""
        self._queue.check_capacity(source, known_source=source in self._known_addresses)

    async def verify(self, password: str, stored: str | None, source: LoginSource) -> bool:
        """Return True if the password matches the stored hash.

        `stored` is None for an unknown user or a user without a password. That never matches, but
        takes equally long.

        Raises:
            Fault: The source has too many queued requests (429).
        """
        key = (source, password, stored)
        verification = self._in_progress.get(key)
        if verification is None:
            verification = asyncio.create_task(self._verify(*key))
            self._in_progress[key] = verification
            verification.add_done_callback(lambda _: self._in_progress.pop(key))
        return await asyncio.shield(verification)  # Other callers may share this task.

    async def _verify(self, source: LoginSource, password: str, stored: str | None) -> bool:
        self.verified += 1
        async with self._queue.slot(source, known_source=source in self._known_addresses):
            if not self._dummy_hash:
                self._dummy_hash = await self.hash_now("")
            expected_hash = self._dummy_hash if stored is None else stored
            matches = await self._env.offload(lambda: self._verify_now(password, expected_hash))
        return matches and stored is not None

    def _verify_now(self, password: str, stored: str) -> bool:
        raw = password.encode("utf-8", "surrogatepass")
        if stored.startswith("$argon2"):
            try:
                return self._argon2.verify(stored, raw)
            except (argon2.exceptions.VerificationError, argon2.exceptions.InvalidHashError):
                return False
        if stored.startswith("$2"):
            return bcrypt.checkpw(raw[:BCRYPT_BYTES_MAX], stored.encode())
        if stored.startswith("$scrypt$"):
            return _verify_scrypt(raw, stored)
        return False


def _verify_scrypt(raw: bytes, stored: str) -> bool:
    """Verify a passlib hash of the form `$scrypt$ln=16,r=8,p=1$salt$digest`.

    Its base64 uses `.` for `+`.
    """
    try:
        _, _, costs, salt, digest = stored.split("$")
        cost = dict(item.split("=") for item in costs.split(","))
        expected = _passlib_base64(digest)
        n, r, p = 1 << int(cost["ln"]), int(cost["r"]), int(cost["p"])
        computed = hashlib.scrypt(
            raw,
            salt=_passlib_base64(salt),
            n=n,
            r=r,
            p=p,
            dklen=len(expected),
            maxmem=256 * n * r + (1 << 20),
        )
    except (ValueError, KeyError):
        return False
    return hmac.compare_digest(computed, expected)


def _passlib_base64(text: str) -> bytes:
    return base64.b64decode(text.replace(".", "+") + "=" * (-len(text) % 4))
