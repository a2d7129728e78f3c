"""Replay protection and throttling for one-time passwords.

See RFC 6238 section 5.2 and RFC 4226 section 7.3.

Two in a million codes are valid at any time. After five consecutive wrong codes, all codes are
rejected for five minutes, the lifetime of a receipt. Each further wrong code doubles the wait, up
to an hour.

Codes are checked only after the other factor has passed (see `authd.login.methods`), so an
unauthenticated attacker cannot trigger the wait.
"""

from __future__ import annotations

from collections.abc import Collection

from authd.login.totp import matching_window
from authd.tables.passcode import PasscodeRow, passcode
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = passcode
FAILURES_BEFORE_WAIT = 5
WAIT_US = 300_000_000
WAIT_US_MAX = 3_600_000_000
DOUBLINGS_MAX = 10


def blocked_until_us(record: PasscodeRow) -> int:
    """Return the time until which the user's codes are rejected, or 0 if not blocked."""
    excess_failures = record["failed_count"] - FAILURES_BEFORE_WAIT
    if excess_failures < 0:
        return 0
    return record["failed_us"] + min(WAIT_US << min(excess_failures, DOUBLINGS_MAX), WAIT_US_MAX)


async def consume(
    db: Connection, user_id: str, secrets: Collection[str], code: str, now_us: int
) -> bool:
    """Verify a TOTP passcode against the user's base32 `secrets`, and mark it as used.

    Return False if the code is wrong or already used, or if the user is temporarily blocked after
    wrong codes. A replayed correct code does not count as a failed guess.
    """
    stored = await rows.by_id(db, TABLE, user_id)
    record: PasscodeRow = stored or {
        "id": user_id,
        "used_window": -1,
        "failed_count": 0,
        "failed_us": 0,
    }
    if now_us < blocked_until_us(record):
        return False
    window = matching_window(secrets, code, now_us // 1_000_000)
    if window is not None and window <= record["used_window"]:
        return False
    if window is None:
        changes: Partial[PasscodeRow] = {
            "failed_count": record["failed_count"] + 1,
            "failed_us": now_us,
        }
    else:
        changes = {"failed_count": 0, "used_window": window}
    if stored is None:
        await rows.insert(db, TABLE, {**record, **changes})
    else:
        await rows.update(db, TABLE, user_id, changes)
    return window is not None


async def reset_failures(db: Connection, user_id: str) -> None:
    """Reset a user's count of wrong passcodes, which lifts any temporary block on TOTP logins."""
    await rows.update(db, TABLE, user_id, {"failed_count": 0})
