"""The keys that seal tokens: files that every service of the machine reads, rotated without a gap.

`DATA/keys/token/N` holds 32 bytes in hexadecimal. The highest number is the primary (it seals), 0 is staged (it
becomes the next primary), the others are secondary (they still open). Because the staged key has been
read by everybody before it seals, a rotation refuses nobody's token.
"""

from __future__ import annotations

import asyncio
import fcntl
import logging
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from core.auth.token import KEY_BYTES, Key, key_of
from core.env import Env
from core.errors import Corrupt
from core.real import make_directory, write_durably

log = logging.getLogger("ringstack.keys")

LOOK_EVERY_S = 0.5
KEPT = 4  # staged, primary and two secondaries


class Keyring:
    """The keys of an installation as one process knows them."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.keys: dict[bytes, Key] = {}
        self.primary: Key | None = None
        self.generation = 0  # how often the keys were read
        self._seen: Stamp = ()

    def load(self) -> None:
        """Read all keys. Raises Corrupt when there is none, or one is damaged or open to others."""
        seen = stamp(self.directory)
        keys = {number: key_of(secret) for number, secret in read(self.directory).items()}
        if not keys:
            raise Corrupt("NoKeys", f"there are no token keys in {self.directory}")
        self.primary = keys[max(keys)]
        self.keys = {key.print: key for key in keys.values()}
        self.generation += 1
        self._seen = seen

    def reload_if_changed(self) -> bool:
        """Read again when the files have changed since; True when they had. Raises as `load`."""
        seen = stamp(self.directory)
        changed = seen not in ((), self._seen)
        if changed:
            self.load()
        return changed


async def follow(keyring: Keyring) -> None:
    """Notice rotations within a second, for ever."""
    while True:
        await asyncio.sleep(LOOK_EVERY_S)
        try:
            keyring.reload_if_changed()
        except (
            Corrupt,
            OSError,
        ) as error:  # half-way through a rotation, or damaged: keep what is known
            log.warning("the token keys could not be read again: %s", error)


async def loaded(directory: Path, timeout_s: float) -> Keyring:
    """The keys of a directory that another process may only just be making. Raises Corrupt as `load`."""
    keyring = Keyring(directory)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    while not (directory / "0").exists() and loop.time() < deadline:  # noqa: ASYNC110 - a file
        await asyncio.sleep(0.02)
    keyring.load()
    return keyring


Stamp = tuple[tuple[str, int], ...]


def stamp(directory: Path) -> Stamp:
    """What differs whenever a key has come, gone or been replaced: names and inodes. () without a directory or files.

    Times of directories would not do: two changes can have the same one.
    """
    try:
        with os.scandir(directory) as entries:
            return tuple(sorted((one.name, one.inode()) for one in entries if one.name.isdigit()))
    except FileNotFoundError:
        return ()


def numbered(directory: Path) -> dict[int, Path]:
    """Key files by number."""
    if not directory.is_dir():
        return {}
    return {int(path.name): path for path in directory.iterdir() if path.name.isdigit()}


def read(directory: Path) -> dict[int, bytes]:
    """Secrets of KEY_BYTES by number; none without a directory. Raises Corrupt for one that is damaged or open to others."""
    secrets = {}
    for number, path in numbered(directory).items():
        try:
            if path.stat().st_mode & 0o077:
                raise Corrupt("OpenKey", f"{path} can be read by others: chmod 600 it")
            secret = bytes.fromhex(path.read_text().strip())
        except FileNotFoundError:  # an old one that goes just now
            continue
        except ValueError:
            secret = b""
        if len(secret) != KEY_BYTES:
            raise Corrupt("BadKey", f"{path} holds no key")
        secrets[number] = secret
    return secrets


def replace(directory: Path, secrets: Mapping[int, bytes]) -> None:
    """Keep these keys and no others, under the lock. The highest comes first: whoever reads meanwhile misses none of them."""
    old = numbered(directory)
    for number in sorted(secrets, reverse=True):
        data = _encoded(secrets[number])
        if number not in old or old[number].read_bytes() != data:
            write_durably(directory / str(number), data)
    for number in old.keys() - secrets.keys():
        old[number].unlink()


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Keep others from changing these keys; they wait."""
    make_directory(directory)
    descriptor = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def create(directory: Path, env: Env) -> None:
    """Make the first staged and primary key, unless there are keys."""
    with locked(directory):
        if not numbered(directory):
            replace(directory, {1: env.random_bytes(KEY_BYTES), 0: env.random_bytes(KEY_BYTES)})


def rotate(directory: Path, env: Env, kept: int = KEPT) -> int:
    """The staged key becomes primary, a new one is staged, the oldest beyond `kept` go.

    Returns the number of the new primary. Tokens sealed by a key that goes are refused from then on.
    """
    with locked(directory):
        secrets = read(directory)
        staged = secrets.pop(0, None)
        if staged is None or staged in secrets.values():  # the last rotation was cut off
            staged = env.random_bytes(KEY_BYTES)
        primary = max(secrets, default=0) + 1
        for number in sorted(secrets)[: max(0, len(secrets) + 2 - kept)]:
            del secrets[number]
        replace(directory, secrets | {primary: staged, 0: env.random_bytes(KEY_BYTES)})
    return primary


def _encoded(secret: bytes) -> bytes:
    return secret.hex().encode() + b"\n"
