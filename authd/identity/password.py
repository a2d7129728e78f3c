"""Password hashes: argon2id for new ones; bcrypt and scrypt, as Keystone wrote them, still verify.

Hashing runs off the event loop, as many at once as there are workers; who waits is served in turn (`authd.login.fair_queue`). An
unknown user is checked against a dummy hash, so that it takes as long as a wrong password. Programs that log in a hundred
times at once with the same secret wait for one verification.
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

MEMORY_KIB = 19_456  # with two passes: OWASP's first recommendation, about 20 ms here
PASSES = 2
BCRYPT_BYTES_MAX = 72
WORKERS = 2


class Hasher:
    """Makes and verifies password hashes."""

    def __init__(self, env: Env, familiar: KnownAddresses) -> None:
        self._env = env
        self._familiar = familiar
        self._argon2 = argon2.PasswordHasher(PASSES, MEMORY_KIB, 1, type=Type.ID)
        self._dummy = ""
        self._turns = FairQueue(WORKERS)
        self._under_way: dict[tuple[LoginSource, str, str | None], asyncio.Task[bool]] = {}
        self.verified = 0  # how many verifications were done, each of which takes the same time

    async def hash(self, password: str, asker: LoginSource) -> str:
        """A new argon2id hash, with its salt and costs in it, for somebody who has logged in.

        Raises Fault 429 when too many of theirs wait: who makes secrets stands in line with those who show theirs.
        """
        async with self._turns.turn(asker, familiar=True):
            return await self.hash_now(password)

    async def hash_now(self, password: str) -> str:
        """The same without waiting in line: for what nobody asked for."""
        salt = self._env.random_bytes(16)
        return await self._env.offload(
            lambda: self._argon2.hash(password.encode("utf-8", "surrogatepass"), salt=salt)
        )

    def check_room(self, asker: LoginSource) -> None:
        """Raises Fault 429 when `verify` would."""
        self._turns.check_room(asker, familiar=asker in self._familiar)

    async def verify(self, password: str, stored: str | None, asker: LoginSource) -> bool:
        """Whether the password fits. None (no such user, or one without a password) never does, as slowly.

        Raises Fault 429 when too many of the asker's kind wait.
        """
        question = (asker, password, stored)
        answer = self._under_way.get(question)
        if answer is None:
            answer = asyncio.create_task(self._verify(*question))
            self._under_way[question] = answer
            answer.add_done_callback(lambda _: self._under_way.pop(question))
        return await asyncio.shield(answer)  # others may wait for it too

    async def _verify(self, asker: LoginSource, password: str, stored: str | None) -> bool:
        self.verified += 1
        async with self._turns.turn(asker, familiar=asker in self._familiar):
            if not self._dummy:
                self._dummy = await self.hash_now("")
            against = self._dummy if stored is None else stored
            fits = await self._env.offload(lambda: self._verify_now(password, against))
        return fits and stored is not None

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
    """`$scrypt$ln=16,r=8,p=1$salt$digest`, base64 with `.` for `+` (passlib's form)."""
    try:
        _, _, costs, salt, digest = stored.split("$")
        cost = dict(item.split("=") for item in costs.split(","))
        expected = _passlib_base64(digest)
        n, r, p = 1 << int(cost["ln"]), int(cost["r"]), int(cost["p"])
        made = hashlib.scrypt(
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
    return hmac.compare_digest(made, expected)


def _passlib_base64(text: str) -> bytes:
    return base64.b64decode(text.replace(".", "+") + "=" * (-len(text) % 4))
