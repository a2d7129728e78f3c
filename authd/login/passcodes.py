"""One-time passwords count once, and may not be guessed for long (RFC 6238 section 5.2, RFC 4226 section 7.3).

Two of a million codes are right at any time. After five wrong ones in a row none is looked at for five minutes, which is
as long as a receipt lives; then each further wrong one doubles the wait, up to an hour. Codes are looked at only when
the other factor was shown (see `authd.login.methods`), so that no stranger can bring this about.
"""

from __future__ import annotations

from collections.abc import Collection

from authd.login.totp import matching_window
from authd.tables.passcode import passcode
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row

TABLE = passcode
TRIES = 5
WAIT_US = 300_000_000
WAIT_US_MAX = 3_600_000_000
DOUBLINGS_MAX = 10


def closed_until_us(record: Row) -> int:
    """When the next code of a user is looked at; 0 for now."""
    over = int(record["failed_count"]) - TRIES
    if over < 0:
        return 0
    return int(record["failed_us"]) + min(WAIT_US << min(over, DOUBLINGS_MAX), WAIT_US_MAX)


async def take(
    db: Connection, user_id: str, secrets: Collection[str], given: str, now_us: int
) -> bool:
    """Use a passcode of a user, whose secrets are in base32. False for one that is wrong, used, or comes too soon.

    A code that was right and is shown again is no guess, so it does not count as one.
    """
    known = await rows.by_id(db, TABLE, user_id)
    record = known or {"id": user_id, "used_window": -1, "failed_count": 0, "failed_us": 0}
    if now_us < closed_until_us(record):
        return False
    window = matching_window(secrets, given, now_us // 1_000_000)
    if window is not None and window <= record["used_window"]:
        return False
    if window is None:
        changes: Row = {"failed_count": record["failed_count"] + 1, "failed_us": now_us}
    else:
        changes = {"failed_count": 0, "used_window": window}
    if known is None:
        await rows.insert(db, TABLE, {**record, **changes})
    else:
        await rows.update(db, TABLE, user_id, changes)
    return window is not None


async def forgive(db: Connection, user_id: str) -> None:
    """Forget wrong ones: an administrator lifts the wait."""
    await rows.update(db, TABLE, user_id, {"failed_count": 0})
