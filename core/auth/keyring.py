"""Token encryption keys, stored in files that all services on a machine read.

`DATA/keys/token/N` holds 32 bytes in hexadecimal. The highest number is the primary key, which
encrypts new tokens. Key 0 is staged to become the next primary. The others are secondary keys,
which only decrypt.

Every service reads the staged key before it becomes primary, so a rotation never causes a new token
to be rejected.
"""

from __future__ import annotations

import asyncio
import fcntl
import logging
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from core.auth.token import KEY_BYTES, Key, key_of
from core.env import Env
from core.errors import Corrupt
from core.real import make_directory, write_durably

log = logging.getLogger("ringstack.keys")

POLL_INTERVAL_S = 0.5
KEYS_MAX = 4  # The staged key, the primary and two secondaries.


class Keyring:
    """One process's in-memory copy of an installation's token keys."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.keys: dict[bytes, Key] = {}
        self.primary: Key | None = None
        self.generation = 0  # Number of times the keys were loaded.
        self._stamp: Stamp = ()

    def load(self) -> None:
        """Read all keys from the directory.

        Raises:
            Corrupt: There are no keys, or a key is damaged or accessible to other users.
        """
        directory_stamp = stamp(self.directory)
        keys = {number: key_of(secret) for number, secret in read(self.directory).items()}
        if not keys:
            raise Corrupt("NoKeys", f"there are no token keys in {self.directory}")
        self.primary = keys[max(keys)]
        self.keys = {key.fingerprint: key for key in keys.values()}
        self.generation += 1
        self._stamp = directory_stamp

    def reload_if_changed(self) -> bool:
        """Reload the keys if the files have changed, and return True if they had.

        Errors are the same as for `load`.
        """
        directory_stamp = stamp(self.directory)
        changed = directory_stamp not in ((), self._stamp)
        if changed:
            self.load()
        return changed


async def follow(keyring: Keyring) -> None:
    """Poll the key files until cancelled, picking up rotations within a second."""
    while True:
        await asyncio.sleep(POLL_INTERVAL_S)
        try:
            keyring.reload_if_changed()
        # A rotation is in progress or a file is damaged, so keep the current keys.
        except (
            Corrupt,
            OSError,
        ) as error:
            log.warning("the token keys could not be reloaded: %s", error)


async def load_when_ready(directory: Path, timeout_s: float) -> Keyring:
    """Load a keyring, waiting up to `timeout_s` for another process to create it.

    Raises:
        Corrupt: The keys are missing or damaged, as for `Keyring.load`.
    """
    keyring = Keyring(directory)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    while not (directory / "0").exists() and loop.time() < deadline:  # noqa: ASYNC110 - a file
        await asyncio.sleep(0.02)
    keyring.load()
    return keyring


Stamp = tuple[tuple[str, int], ...]


def stamp(directory: Path) -> Stamp:
    """Return the names and inodes of the key files, for change detection.

    The result is empty if there is no directory or no key.

    The directory's mtime is not sufficient, because two changes can have the same timestamp.
    """
    try:
        with os.scandir(directory) as entries:
            return tuple(
                sorted((entry.name, entry.inode()) for entry in entries if entry.name.isdigit())
            )
    except FileNotFoundError:
        return ()


def key_paths(directory: Path) -> dict[int, Path]:
    """Return the paths of the key files by key number."""
    if not directory.is_dir():
        return {}
    return {int(path.name): path for path in directory.iterdir() if path.name.isdigit()}


def read(directory: Path) -> dict[int, bytes]:
    """Return the `KEY_BYTES` secrets by key number, or none if there is no directory.

    Raises:
        Corrupt: A key is damaged or accessible to other users.
    """
    secrets = {}
    for number, path in key_paths(directory).items():
        try:
            if path.stat().st_mode & 0o077:
                raise Corrupt("OpenKey", f"{path} is readable by other users: run chmod 600 on it")
            secret = bytes.fromhex(path.read_text().strip())
        except FileNotFoundError:  # An old key was removed concurrently.
            continue
        except ValueError:
            secret = b""
        if len(secret) != KEY_BYTES:
            raise Corrupt("BadKey", f"{path} does not contain a valid key")
        secrets[number] = secret
    return secrets


def replace(directory: Path, secrets: Mapping[int, bytes]) -> None:
    """Replace all keys with `secrets`; the caller must hold the lock.

    The highest number is written first, so that a concurrent reader misses no key.
    """
    old = key_paths(directory)
    for number in sorted(secrets, reverse=True):
        data = _encoded(secrets[number])
        if number not in old or old[number].read_bytes() != data:
            write_durably(directory / str(number), data)
    for number in old.keys() - secrets.keys():
        old[number].unlink()


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Hold an exclusive lock on the key directory, blocking other writers."""
    make_directory(directory)
    descriptor = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def create(directory: Path, env: Env) -> None:
    """Create the initial token encryption keys, unless the directory already has keys.

    Key 1 is the primary key, which encrypts tokens. Key 0 is staged as the next primary key.
    """
    with locked(directory):
        if not key_paths(directory):
            replace(directory, {1: env.random_bytes(KEY_BYTES), 0: env.random_bytes(KEY_BYTES)})


def update(
    directory: Path, function: Callable[[Mapping[int, bytes]], Mapping[int, bytes]]
) -> Mapping[int, bytes]:
    """Replace the keys with a function of them, under the lock, and return the new keys."""
    with locked(directory):
        replace(directory, secrets := function(read(directory)))
    return secrets


def rotated(secrets: Mapping[int, bytes], env: Env, keep_count: int) -> dict[int, bytes]:
    """Return a keyring with the staged key promoted, a new one staged and surplus keys deleted.

    Tokens encrypted with a deleted key are rejected from then on.
    """
    retained = dict(secrets)
    staged = retained.pop(0, None)
    # The previous rotation was interrupted.
    if staged is None or staged in retained.values():
        staged = env.random_bytes(KEY_BYTES)
    primary = max(retained, default=0) + 1
    for number in sorted(retained)[: max(0, len(retained) + 2 - keep_count)]:
        del retained[number]
    return retained | {primary: staged, 0: env.random_bytes(KEY_BYTES)}


def rotate(directory: Path, env: Env, keep_count: int = KEYS_MAX) -> int:
    """Apply `rotated` to a directory, and return the number of the new primary key."""
    return max(update(directory, lambda secrets: rotated(secrets, env, keep_count)))


def _encoded(secret: bytes) -> bytes:
    return secret.hex().encode() + b"\n"
