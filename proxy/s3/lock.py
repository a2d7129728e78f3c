"""Object lock's documents and headers, between clients and the attributes of `store.object_lock`. Pure.

Reference: Amazon S3 API, PutObjectLockConfiguration, PutObjectRetention, PutObjectLegalHold. Holds that depend on events are not built.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime

from core.http.server import header_text
from proxy.s3.errors import S3Error, invalid_argument, not_implemented
from proxy.s3.sigv4 import iso_time
from proxy.s3.xml import Node, document, element
from store import object_lock
from store.object_lock import BucketLock

MODE_HEADER = "x-amz-object-lock-mode"
UNTIL_HEADER = "x-amz-object-lock-retain-until-date"
HOLD_HEADER = "x-amz-object-lock-legal-hold"
HEADERS = frozenset({name.encode() for name in (MODE_HEADER, UNTIL_HEADER, HOLD_HEADER)})
HOLDS = frozenset({"ON", "OFF"})
DAYS_MAX = 36_500
YEARS_MAX = 100
YEAR_MAX = 9998  # of an end: rounded up, it still has to be a date
SECOND_US = 1_000_000
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}.*")
_NUMBER = re.compile(r"-?[0-9]{1,18}")
PAST = "The retain until date must be in the future!"


# -- the bucket ----------------------------------------------------------------------------------


def of_configuration(node: Node) -> BucketLock:
    """An `<ObjectLockConfiguration>`. Raises MalformedXML, InvalidArgument."""
    node.only("ObjectLockEnabled", "Rule")
    if node.value("ObjectLockEnabled") != "Enabled":
        raise S3Error("MalformedXML")
    rule = node.one("Rule")
    if rule is None:
        return BucketLock()
    rule.only("DefaultRetention")
    given = rule.one("DefaultRetention")
    if given is None:
        raise S3Error("MalformedXML")
    if given.one("DefaultEventHold") is not None:
        raise not_implemented("DefaultEventHold")
    given.only("Mode", "Days", "Years")
    mode, days, years = given.value("Mode"), given.value("Days"), given.value("Years")
    if mode not in object_lock.MODES or (days is None) == (years is None):
        raise S3Error("MalformedXML")
    if days is not None:
        return BucketLock(mode, days=_period("Days", days, DAYS_MAX))
    return BucketLock(mode, years=_period("Years", years or "", YEARS_MAX))


def _period(name: str, text: str, most: int) -> int:
    text = text.strip()
    if not _NUMBER.fullmatch(text):
        raise S3Error("MalformedXML")
    if int(text) < 1:
        message = "Default retention period must be a positive integer value."
        raise invalid_argument(name, text, message)
    if int(text) > most:
        raise invalid_argument(name, text, "Default retention period too large.")
    return int(text)


def render_configuration(kept: BucketLock) -> bytes:
    """The document again."""
    rule = ""
    if kept.mode:
        period = element("Days", kept.days) if kept.days else element("Years", kept.years)
        given = f"<DefaultRetention>{element('Mode', kept.mode)}{period}</DefaultRetention>"
        rule = f"<Rule>{given}</Rule>"
    return document("ObjectLockConfiguration", element("ObjectLockEnabled", "Enabled"), rule)


# -- a version -----------------------------------------------------------------------------------


def of_retention(node: Node, now_us: int) -> dict[str, str]:
    """Lock attributes of a `<Retention>`; none of an empty one, which ends it. Raises MalformedXML, InvalidArgument."""
    for name in ("EventHold", "EventHoldDuration"):
        if node.one(name) is not None:
            raise not_implemented(name)
    node.only("Mode", "RetainUntilDate")
    if not node.children:
        return {}
    mode, until = node.value("Mode"), node.value("RetainUntilDate")
    until_us = None if until is None else _time_us(until)
    if mode not in object_lock.MODES or until_us is None:
        raise S3Error("MalformedXML")
    if until_us <= now_us:
        raise invalid_argument("RetainUntilDate", until or "", PAST)
    return object_lock.retention(mode, until_us)


def render_retention(attributes: Mapping[str, str]) -> bytes:
    """The `<Retention>` of a version. Raises NoSuchObjectLockConfiguration."""
    if object_lock.MODE not in attributes:
        raise S3Error("NoSuchObjectLockConfiguration")
    until = element("RetainUntilDate", shown_time(attributes[object_lock.UNTIL]))
    return document("Retention", element("Mode", attributes[object_lock.MODE]), until)


def of_hold(node: Node) -> str:
    """ON or OFF of a `<LegalHold>`. Raises MalformedXML."""
    node.only("Status")
    status = node.value("Status")
    if status not in HOLDS:
        raise S3Error("MalformedXML")
    return status


def render_hold(attributes: Mapping[str, str]) -> bytes:
    """The `<LegalHold>` of a version. Raises NoSuchObjectLockConfiguration where there never was one."""
    if object_lock.HOLD not in attributes:
        raise S3Error("NoSuchObjectLockConfiguration")
    return document("LegalHold", element("Status", attributes[object_lock.HOLD]))


def of_headers(headers: Mapping[bytes, bytes], now_us: int) -> dict[str, str]:
    """Lock attributes that a request gives its new version. Raises InvalidArgument."""
    if HEADERS.isdisjoint(headers):
        return {}
    mode, until, hold = (
        header_text(headers[name.encode()]) if name.encode() in headers else None
        for name in (MODE_HEADER, UNTIL_HEADER, HOLD_HEADER)
    )
    result: dict[str, str] = {}
    if hold is not None:
        if hold not in HOLDS:
            message = "Legal Hold must be either of 'ON' or 'OFF'"
            raise invalid_argument(HOLD_HEADER, hold, message)
        result[object_lock.HOLD] = hold
    if mode is None and until is None:
        return result
    if mode is None or until is None:
        missing = MODE_HEADER if mode is None else UNTIL_HEADER
        raise invalid_argument(
            missing, "", f"{UNTIL_HEADER} and {MODE_HEADER} must both be supplied"
        )
    if mode not in object_lock.MODES:
        raise invalid_argument(MODE_HEADER, mode, "Unknown wormMode directive.")
    until_us = _time_us(until)
    if until_us is None:
        message = "The retain until date must be provided in ISO 8601 format"
        raise invalid_argument(UNTIL_HEADER, until, message)
    if until_us <= now_us:
        raise invalid_argument(UNTIL_HEADER, until, PAST)
    return result | object_lock.retention(mode, until_us)


def told(attributes: Mapping[str, str], now_us: int) -> dict[str, tuple[str, ...]]:
    """What conditions of policies may ask of the lock attributes that a request brings."""
    found: dict[str, tuple[str, ...]] = {}
    if object_lock.HOLD in attributes:
        found["s3:object-lock-legal-hold"] = (attributes[object_lock.HOLD],)
    if object_lock.MODE in attributes:
        until = attributes[object_lock.UNTIL]
        days = -(-(int(until) - now_us) // object_lock.DAY_US)
        found["s3:object-lock-mode"] = (attributes[object_lock.MODE],)
        found["s3:object-lock-retain-until-date"] = (shown_time(until),)
        found["s3:object-lock-remaining-retention-days"] = (str(days),)
    return found


def shown_time(until_us: str) -> str:
    """The end of a retention as documents and headers have it, to the millisecond."""
    seconds, rest_us = divmod(int(until_us), SECOND_US)
    return iso_time(seconds).replace(".000Z", f".{rest_us // 1000:03d}Z")


def _time_us(text: str) -> int | None:
    """Microseconds since 1970 of a date and time, of UTC where it names no other zone; None for anything else."""
    try:
        found = datetime.fromisoformat(text) if _DATE.fullmatch(text) else None
        if found is None:
            return None
        found = (found if found.tzinfo else found.replace(tzinfo=UTC)).astimezone(UTC)
    except (ValueError, OverflowError):
        return None
    if found.year > YEAR_MAX:
        return None
    return int(found.timestamp()) * SECOND_US + found.microsecond
