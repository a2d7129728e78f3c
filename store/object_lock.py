"""S3 Object Lock rules for removing a version and changing its protection. Pure.

A version is protected by a retention period in one of two modes, or by a legal hold. The two are
independent. An authorised client can explicitly bypass `GOVERNANCE`, but no client can bypass
`COMPLIANCE`. Source: Amazon S3 User Guide, "Locking objects with Object Lock".

A version has the attributes `lock:mode` and `lock:until-us` (microseconds since 1970 UTC), always
together, and `lock:hold` ("ON"). Code that replaces a version's metadata must preserve them (see
`lock_attributes`). A bucket with Object Lock has the attribute `s3:object-lock`, a `BucketLock`.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime

import msgspec

from core.decoding import DECODE_ERRORS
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
# Attributes set by `proxy.large_objects`.
INDIRECT_KEYS = frozenset({"swift:slo", "swift:dlo", "swift:symlink"})

MILLISECOND_US = 1_000
SECOND_US = 1_000_000
DAY_US = 86_400 * 1_000_000


class BucketLock(msgspec.Struct, frozen=True, omit_defaults=True):
    """A bucket's default retention: a mode and either days or years.

    Without a mode, new versions get no retention.
    """

    mode: str = ""
    days: int = 0
    years: int = 0


def check_removal(attributes: Mapping[str, str], now_us: int, *, bypass: bool) -> None:
    """Check that a version may be removed.

    `bypass` overrides only governance mode.

    Raises:
        Refused: The version is retained or on legal hold (ObjectLocked).
        Corrupt: The lock attributes are invalid.
    """
    if attributes.get(HOLD) == ON:
        raise Refused("ObjectLocked", "The version is on legal hold.")
    mode, until_us = _retention(attributes)
    if until_us > now_us and not (bypass and mode == GOVERNANCE):
        raise Refused("ObjectLocked", f"The version is retained in {mode} mode.")


def is_locked(attributes: Mapping[str, str], now_us: int) -> bool:
    """Return True if a version is protected, ignoring the governance bypass."""
    try:
        check_removal(attributes, now_us, bypass=False)
    except (Refused, Corrupt):
        return True
    return False


def expiry_s(attributes: Mapping[str, str], expires_s: int) -> int:
    """Return when an expiring version may be removed, in seconds since 1970.

    Retention postpones the expiry. During a legal hold the result is 0, meaning never.

    Raises:
        Corrupt: The lock attributes are invalid.
    """
    if attributes.get(HOLD) == ON:
        return 0
    return max(expires_s, -(-_retention(attributes)[1] // SECOND_US))


def check_change(
    old: Mapping[str, str], new: Mapping[str, str], now_us: int, *, bypass: bool
) -> None:
    """Check that a version's retention may change from `old` to `new`.

    An active retention may be extended. With `bypass`, governance may also be shortened or changed
    to compliance. Legal holds may always be set or removed.

    Raises:
        Refused: The change is not allowed (ObjectLocked).
        Corrupt: The lock attributes are invalid.
    """
    old_mode, old_until_us = _retention(old)
    new_mode, new_until_us = _retention(new)
    if old_until_us <= now_us or (bypass and old_mode == GOVERNANCE):
        return
    if new_mode != old_mode or new_until_us < old_until_us:
        raise Refused("ObjectLocked", f"Retention in {old_mode} mode can only be extended.")


def check_self_contained(
    bucket: Mapping[str, str], old: Mapping[str, str], new: Mapping[str, str]
) -> None:
    """Reject Object Lock for a large-object manifest or a symlink.

    Such an object keeps its data in other objects, which its lock would not protect. It may neither
    be created in a bucket with Object Lock nor gain a lock. Only attributes that differ between
    `old` and `new` are rejected.

    Raises:
        Refused: The object's data is stored elsewhere (BytesElsewhere).
    """
    if INDIRECT_KEYS.isdisjoint(new):
        return
    gained = {key for key, text in new.items() if text not in {OFF, old.get(key)}}
    is_locking = BUCKET in bucket or bool(lock_attributes(new))
    if (is_locking and not gained.isdisjoint(INDIRECT_KEYS)) or not gained.isdisjoint(KEYS):
        raise Refused(
            "BytesElsewhere",
            "Segmented objects and symlinks cannot be locked: upload the object in one "
            "request, or use an S3 multipart upload.",
        )


def default_retention(bucket: Mapping[str, str], now_us: int) -> dict[str, str]:
    """Return the default lock attributes for a new version in this bucket.

    Raises:
        Corrupt: The bucket's lock configuration is invalid.
    """
    lock = bucket_lock(bucket)
    if lock is None or not lock.mode:
        return {}
    return retention(lock.mode, _years_later(now_us, lock.years) + lock.days * DAY_US)


def with_default(
    attributes: dict[str, str], bucket: Mapping[str, str], now_us: int
) -> dict[str, str]:
    """Add the bucket's default retention to attributes that specify none.

    Raises:
        Refused: The object is a manifest or symlink (BytesElsewhere).
        Corrupt: The bucket's lock configuration is invalid.
    """
    if BUCKET not in bucket:
        return attributes
    check_self_contained(bucket, {}, attributes)
    if MODE in attributes:
        return attributes
    return {**attributes, **default_retention(bucket, now_us)}


def _years_later(now_us: int, years: int) -> int:
    """Add calendar years to a time. February 29 may become March 1."""
    seconds, rest_us = divmod(now_us, SECOND_US)
    now = datetime.fromtimestamp(seconds, UTC)
    try:
        later = now.replace(year=now.year + years)
    except ValueError:
        later = now.replace(year=now.year + years, month=3, day=1)
    return int(later.timestamp()) * SECOND_US + rest_us


def retention(mode: str, until_us: int) -> dict[str, str]:
    """Return the attributes of a retention, with its end rounded up to milliseconds.

    API documents cannot show finer times.
    """
    return {MODE: mode, UNTIL: str(-(-until_us // MILLISECOND_US) * MILLISECOND_US)}


def lock_attributes(attributes: Mapping[str, str]) -> dict[str, str]:
    """Return only the Object Lock attributes."""
    return {key: attributes[key] for key in KEYS if key in attributes}


def bucket_lock(bucket: Mapping[str, str]) -> BucketLock | None:
    """Return a bucket's Object Lock configuration, or None if it has none.

    Raises:
        Corrupt: The configuration is invalid.
    """
    text = bucket.get(BUCKET)
    if text is None:
        return None
    try:
        lock = msgspec.json.decode(text, type=BucketLock)
    except DECODE_ERRORS as error:
        raise Corrupt("BadLock", f"the bucket's object lock cannot be read: {error}") from None
    if lock.mode and lock.mode not in MODES:
        raise Corrupt("BadLock", f"unknown retention mode {lock.mode!r}")
    return lock


def bucket_attribute(lock: BucketLock) -> str:
    """Encode a lock configuration as the value of `s3:object-lock`."""
    return msgspec.json.encode(lock).decode()


def _retention(attributes: Mapping[str, str]) -> tuple[str, int]:
    """Return the retention mode and its end in microseconds, or ("", 0) for none.

    Unreadable attributes raise Corrupt and never count as unprotected.
    """
    mode, until = attributes.get(MODE), attributes.get(UNTIL)
    if mode is None and until is None:
        return "", 0
    if mode not in MODES or until is None or not (until.isascii() and until.isdigit()):
        raise Corrupt("BadLock", f"the retention of a version cannot be read: {mode!r}, {until!r}")
    return mode, int(until)
