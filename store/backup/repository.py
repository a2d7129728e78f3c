"""The backups in a repository, and the claims that order its writers.

Files are only created and deleted, and never changed. Only pruning deletes files.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from typing import Protocol

from core.env import Env
from core.errors import Conflict, NotFound, RingstackError
from store.backup.format import NONCE_BYTES, Cipher, Manifest

CLAIMS = "claims/"
CLAIM = re.compile(r"[0-9]{10}-[0-9a-f]{16}-[0-9a-f]{16}")  # A number, the cloud and a random part.
BACKUP = re.compile(r"[0-9]{8}T[0-9]{6}Z-[0-9]{1,10}")  # The time, and the number of the claim.
TIME_FORMAT = "%Y%m%dT%H%M%SZ"


class Target(Protocol):
    """The storage of a repository. Every method may raise Unavailable or Forbidden."""

    async def put(self, name: str, data: bytes) -> None:
        """Store a file atomically and durably, or raise Full."""
        ...

    async def get(self, name: str, start: int = 0, length: int | None = None) -> bytes:
        """Return those of the requested bytes that a file has, or raise NotFound or Corrupt."""
        ...

    def files(self, directory: str) -> AsyncIterator[dict[str, int]]:
        """Yield pages of the sizes of all files below `directory/`, by their names within it."""
        ...

    async def delete(self, name: str) -> None:
        """Delete a file if it exists."""
        ...


def number_of(backup: str) -> int:
    """Return the position of a backup in the order of creation, which no clock affects."""
    return int(backup.partition("-")[2])


def time_of(backup: str) -> datetime:
    """Return the time in the name of a backup."""
    return datetime.strptime(backup.partition("-")[0], TIME_FORMAT).replace(tzinfo=UTC)


class Repository:
    """The part of a repository that one recovery key can read."""

    def __init__(self, env: Env, target: Target, recovery_key: str) -> None:
        self.env = env
        self.target = target
        self.cipher = Cipher(recovery_key)
        self._backups = f"{self.cipher.directory}backups/"
        self._claim = ""

    async def _names(self, directory: str, pattern: re.Pattern[str]) -> list[str]:
        pages = self.target.files(directory)
        return sorted([name async for page in pages for name in page if pattern.fullmatch(name)])

    async def claims(self) -> list[str]:
        """Return the names of the claims, oldest first. Only a new repository has none."""
        return await self._names(CLAIMS, CLAIM)

    async def claim(self, cloud: str, *, take_over: bool = False) -> None:
        """Become the only writer. A backup or a prune that is still running can no longer finish.

        Raises:
            Conflict: The last writer was not `cloud`, which consists of 16 hexadecimal digits.
        """
        number, owner, _ = max(await self.claims(), default=f"0-{cloud}-").split("-")
        if owner != cloud and not take_over:
            raise Conflict(
                "OtherCloud",
                "another cloud writes to this repository: give each cloud its own "
                "backup.repository. If this cloud replaces it, run `ringstack backup confirm`",
            )
        highest = max([int(number), *map(number_of, await self.backups())])
        self._claim = f"{highest + 1:010}-{cloud}-{self.env.random_bytes(8).hex()}"
        await self.target.put(CLAIMS + self._claim, b"")
        await self.check_claim()

    async def check_claim(self) -> None:
        """Raise Conflict if another writer has claimed the repository at the same time or later."""
        if [name for name in await self.claims() if name >= self._claim[:10]] != [self._claim]:
            text = "another backup or prune has started to write to the repository: let it finish"
            raise Conflict("Superseded", text)

    async def delete_old_claims(self) -> None:
        """Delete the claims that precede this writer's."""
        for name in await self.claims():
            if name < self._claim[:10]:
                await self.target.delete(CLAIMS + name)

    async def backups(self) -> list[str]:
        """Return the names of the complete backups, oldest first."""
        return sorted(await self._names(self._backups, BACKUP), key=number_of)

    async def select(self, name: str | None) -> str:
        """Return `name`, or for None the newest backup's name. Raise Refused if there is none."""
        names = await self.backups()
        if not names:
            raise NotFound(
                "NoBackup",
                "the repository has no complete backup for this recovery key: check the key"
                if await self.claims()
                else "there is no repository at this location: check the path or URL",
            )
        if name is not None and name not in names:
            raise NotFound("NoBackup", f"there is no backup {name}: the newest one is {names[-1]}")
        return name or names[-1]

    async def manifest(self, name: str) -> Manifest:
        """Return the manifest of a backup, or raise NotFound or Corrupt."""
        sealed = await self.target.get(self._backups + name)
        return self.cipher.open(sealed, f"backup {name}", Manifest)

    async def commit(self, manifest: Manifest) -> str:
        """Store the manifest of a backup whose chunks are stored, and return the backup's name.

        Raises:
            Conflict: The claim is lost, so a prune may have deleted chunks of the backup.
        """
        created = datetime.fromtimestamp(manifest.created_us // 1_000_000, UTC)
        name = f"{created:{TIME_FORMAT}}-{int(self._claim[:10])}"
        sealed = self.cipher.seal(manifest, f"backup {name}", self.env.random_bytes(NONCE_BYTES))
        await self.check_claim()
        await self.target.put(self._backups + name, b"".join(sealed))
        try:
            await self.check_claim()
        except Conflict:
            with contextlib.suppress(RingstackError):  # The caller reports the failed backup.
                await self.forget(name)
            raise
        return name

    async def forget(self, name: str) -> None:
        """Delete the manifest of a backup."""
        await self.target.delete(self._backups + name)
