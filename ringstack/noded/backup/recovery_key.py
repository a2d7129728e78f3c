"""The recovery key, an age identity that encrypts and authenticates backup archives.

The node keeps the key, so that a scheduled backup can sign its archive and the operator can display
the key at any time. That reveals nothing more than the data directory, which holds everything that
an archive holds. Only `ringstack backup key` prints the key, so that it reaches no log.
"""

from __future__ import annotations

import re
import time
from pathlib import Path

from core.auth.keyring import locked
from core.backup_status import backup_directory
from core.errors import Refused
from core.installation import Installation
from core.real import write_durably

KEY_FILE = "recovery.key"
SHOWN_FILE = "key-shown"  # Exists once the operator has seen the current key.
KEY_PATTERN = re.compile(r"AGE-SECRET-KEY-1[0-9A-Z]{58}")
GENERATION_PATTERN = re.compile(r"^# generation ([0-9]+)$", re.MULTILINE)


def key_path(installation: Installation) -> Path:
    """Return the path of the node's recovery key."""
    return backup_directory(installation) / KEY_FILE


def parse_key(text: str, source: str) -> str:
    """Return the first age identity in the text of a key file.

    Raises:
        Refused: The text has no valid identity. The message names `source`.
    """
    import pyrage

    match = KEY_PATTERN.search(text.upper())
    try:
        return str(pyrage.x25519.Identity.from_str(match[0] if match else ""))
    except pyrage.IdentityError:
        raise Refused(
            "BadRecoveryKey",
            f"{source} is not a recovery key, or has a typing error: a recovery key starts with "
            "AGE-SECRET-KEY-1 and has 74 characters",
        ) from None


def read_key(path: Path) -> str:
    """Return the recovery key in a file. Raises Refused or OSError."""
    return parse_key(path.read_text(errors="replace"), str(path))


def ensure_key(installation: Installation) -> str:
    """Return the node's recovery key, and create it on first use. Raises Refused or OSError."""
    with locked(backup_directory(installation)):
        if not key_path(installation).exists():
            _write_new_key(installation, 0)
        return read_key(key_path(installation))


def rotate_key(installation: Installation, now_us: int, *, is_local: bool = False) -> Path:
    """Replace the recovery key, and return the file that retains the previous key.

    A local key has no generation, so it never replaces the key that the controllers share.
    """
    previous_key = ensure_key(installation)
    directory = backup_directory(installation)
    retired_path = directory / f"retired-{now_us}.key"
    with locked(directory):
        write_durably(retired_path, f"{previous_key}\n".encode())
        previous = 0 if is_local else generation(installation)
        _write_new_key(installation, previous and previous + 1)
    return retired_path


def generation(installation: Installation) -> int:
    """Return the key's position in the sequence that controllers share, or 0 for a local key."""
    path = key_path(installation)
    match = GENERATION_PATTERN.search(path.read_text(errors="replace")) if path.exists() else None
    return int(match[1]) if match else 0


def ensure_key_with_generation(installation: Installation) -> tuple[str, int]:
    """Return the results of `ensure_key` and `generation`, which no rotation separates."""
    ensure_key(installation)
    with locked(backup_directory(installation)):
        return read_key(key_path(installation)), generation(installation)


def adopt_key(
    installation: Installation, key: str, number: int, *, replaces: str, is_shown: bool
) -> None:
    """Install the controllers' key of generation `number`, if the node's key is still `replaces`.

    The replaced key is retained, because the node's earlier archives need it.
    """
    directory = backup_directory(installation)
    with locked(directory):
        if read_key(key_path(installation)) != replaces:
            return
        if key != replaces:
            retired_path = directory / f"retired-{time.time_ns() // 1000}.key"
            write_durably(retired_path, f"{replaces}\n".encode())
            (directory / SHOWN_FILE).unlink(missing_ok=True)
        _write_key(installation, key, number)
        if is_shown:
            mark_shown(installation)


def stamp(installation: Installation) -> tuple[bytes, bool]:
    """Return a value that changes when the key is created, replaced or shown."""
    path = key_path(installation)
    return path.read_bytes() if path.exists() else b"", was_shown(installation)


def _write_new_key(installation: Installation, number: int) -> None:
    import pyrage

    (backup_directory(installation) / SHOWN_FILE).unlink(missing_ok=True)
    _write_key(installation, str(pyrage.x25519.Identity.generate()), number)


def _write_key(installation: Installation, key: str, number: int) -> None:
    comment = f"# generation {number}\n" if number else ""  # age ignores comments.
    write_durably(key_path(installation), f"{comment}{key}\n".encode())


def was_shown(installation: Installation) -> bool:
    """Return True if the operator has seen the current recovery key."""
    return (backup_directory(installation) / SHOWN_FILE).exists()


def mark_shown(installation: Installation) -> None:
    """Record that the operator has seen the current recovery key."""
    write_durably(backup_directory(installation) / SHOWN_FILE, b"")
