"""Whether a version of an object may be removed, and how its protection may change. Pure.

A version is protected until a moment ("retention", in one of two modes) or for as long as it is on hold; the two do not know of each other.
`GOVERNANCE` gives way to whoever is allowed to bypass it and asks for that, `COMPLIANCE` to nobody. Rules: Amazon S3 User Guide,
"Locking objects with Object Lock".

Attributes of a version: `lock:mode` and `lock:until-us` (microseconds since 1970 UTC), always both, and `lock:hold` ("ON"). Whoever
replaces the metadata of a version has to carry them over (`kept`). Of a bucket that locks: `s3:object-lock`, a `BucketLock`.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime

import msgspec

from core.errors import Corrupt, Refused

GOVERNANCE = "GOVERNANCE"
COMPLIANCE = "COMPLIANCE"
MODES = frozenset({GOVERNANCE, COMPLIANCE})

MODE = "lock:mode"
UNTIL = "lock:until-us"
HOLD = "lock:hold"
KEYS = (MODE, UNTIL, HOLD)
BUCKET = "s3:object-lock"
ON, OFF = "ON", "OFF"
ELSEWHERE = frozenset({"swift:slo", "swift:dlo", "swift:symlink"})  # marks of `proxy.large_objects`

MILLISECOND_US = 1_000
SECOND_US = 1_000_000
DAY_US = 86_400 * 1_000_000


class BucketLock(msgspec.Struct, frozen=True, omit_defaults=True):
    """What new versions in a bucket are given: a mode, and days or years (one of them 0). Without a mode, nothing."""

    mode: str = ""
    days: int = 0
    years: int = 0


def check_removal(attributes: Mapping[str, str], now_us: int, *, bypass: bool) -> None:
    """Raise Refused("ObjectLocked") while a version may not be removed. `bypass` opens governance only. Raises Corrupt."""
    if attributes.get(HOLD) == ON:
        raise Refused("ObjectLocked", "The version is on legal hold.")
    mode, until_us = _retention(attributes)
    if until_us > now_us and not (bypass and mode == GOVERNANCE):
        raise Refused("ObjectLocked", f"The version is retained in {mode} mode.")


def is_locked(attributes: Mapping[str, str], now_us: int) -> bool:
    """Whether a version may not be removed, but by who may bypass governance."""
    try:
        check_removal(attributes, now_us, bypass=False)
    except (Refused, Corrupt):
        return True
    return False


def expiry_s(attributes: Mapping[str, str], expires_s: int) -> int:
    """When a version that expires may go: not while it is retained, and on hold never (0). Seconds since 1970. Raises Corrupt."""
    if attributes.get(HOLD) == ON:
        return 0
    return max(expires_s, -(-_retention(attributes)[1] // SECOND_US))


def check_change(
    old: Mapping[str, str], new: Mapping[str, str], now_us: int, *, bypass: bool
) -> None:
    """Raise Refused("ObjectLocked") when the retention of a version may not become that of `new`. Raises Corrupt.

    While it lasts it may be prolonged. Governance may with `bypass` also end earlier or become compliance. Holds come and go freely.
    """
    old_mode, old_until_us = _retention(old)
    new_mode, new_until_us = _retention(new)
    if old_until_us <= now_us or (bypass and old_mode == GOVERNANCE):
        return
    if new_mode != old_mode or new_until_us < old_until_us:
        raise Refused("ObjectLocked", f"Retention in {old_mode} mode can only be prolonged.")


def check_whole(bucket: Mapping[str, str], old: Mapping[str, str], new: Mapping[str, str]) -> None:
    """Raise Refused("BytesElsewhere") for a manifest or link that comes into a bucket that locks, or is to be locked itself.

    Its bytes are those of other objects, which a lock on this one does not keep. What it has been in `old` it may stay.
    """
    if ELSEWHERE.isdisjoint(new):
        return
    gained = {key for key, text in new.items() if text not in {OFF, old.get(key)}}
    is_locking = BUCKET in bucket or bool(kept(new))
    if (is_locking and not gained.isdisjoint(ELSEWHERE)) or not gained.isdisjoint(KEYS):
        raise Refused(
            "BytesElsewhere",
            "Segmented objects and links cannot be locked: upload this one whole, or in parts through S3.",
        )


def default_retention(bucket: Mapping[str, str], now_us: int) -> dict[str, str]:
    """Lock attributes of a version that is new in a bucket with these attributes, unless its request names others. Raises Corrupt."""
    lock = bucket_lock(bucket)
    if lock is None or not lock.mode:
        return {}
    return retention(lock.mode, _years_later(now_us, lock.years) + lock.days * DAY_US)


def with_default(
    attributes: dict[str, str], bucket: Mapping[str, str], now_us: int
) -> dict[str, str]:
    """Attributes of a new version, with the retention that its bucket gives to those that bring none.

    Raises Refused("BytesElsewhere"), Corrupt.
    """
    if BUCKET not in bucket:
        return attributes
    check_whole(bucket, {}, attributes)
    if MODE in attributes:
        return attributes
    return {**attributes, **default_retention(bucket, now_us)}


def _years_later(now_us: int, years: int) -> int:
    """The same day of another year; the 29th of February may become the 1st of March."""
    seconds, rest_us = divmod(now_us, SECOND_US)
    now = datetime.fromtimestamp(seconds, UTC)
    try:
        later = now.replace(year=now.year + years)
    except ValueError:
        later = now.replace(year=now.year + years, month=3, day=1)
    return int(later.timestamp()) * SECOND_US + rest_us


def retention(mode: str, until_us: int) -> dict[str, str]:
    """Lock attributes of a retention; its end is rounded up to what documents can show, whole milliseconds."""
    return {MODE: mode, UNTIL: str(-(-until_us // MILLISECOND_US) * MILLISECOND_US)}


def kept(attributes: Mapping[str, str]) -> dict[str, str]:
    """The lock attributes among others."""
    return {key: attributes[key] for key in KEYS if key in attributes}


def bucket_lock(bucket: Mapping[str, str]) -> BucketLock | None:
    """How a bucket locks, None when it does not. Raises Corrupt."""
    text = bucket.get(BUCKET)
    if text is None:
        return None
    try:
        lock = msgspec.json.decode(text, type=BucketLock)
    except msgspec.MsgspecError as error:
        raise Corrupt("BadLock", f"the bucket's object lock cannot be read: {error}") from None
    if lock.mode and lock.mode not in MODES:
        raise Corrupt("BadLock", f"unknown retention mode {lock.mode!r}")
    return lock


def bucket_attribute(lock: BucketLock) -> str:
    """The value of `s3:object-lock`."""
    return msgspec.json.encode(lock).decode()


def _retention(attributes: Mapping[str, str]) -> tuple[str, int]:
    """Mode and end in microseconds, 0 for none. What cannot be read is an error, never unprotected. Raises Corrupt."""
    mode, until = attributes.get(MODE), attributes.get(UNTIL)
    if mode is None and until is None:
        return "", 0
    if mode not in MODES or until is None or not (until.isascii() and until.isdigit()):
        raise Corrupt("BadLock", f"the retention of a version cannot be read: {mode!r}, {until!r}")
    return mode, int(until)
