"""Conversion of Object Lock documents and headers to `store.object_lock` attributes. Pure.

Event-based holds are not implemented.

Reference: Amazon S3 API, PutObjectLockConfiguration, PutObjectRetention, PutObjectLegalHold.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime

from core.http.server import header_text
from proxy.s3.protocol.errors import S3Error, invalid_argument, not_implemented
from proxy.s3.protocol.xml import Node, document, element
from proxy.s3.sigv4 import iso_time
from store import object_lock
from store.object_lock import BucketLock

MODE_HEADER = "x-amz-object-lock-mode"
UNTIL_HEADER = "x-amz-object-lock-retain-until-date"
HOLD_HEADER = "x-amz-object-lock-legal-hold"
HEADERS = frozenset({name.encode() for name in (MODE_HEADER, UNTIL_HEADER, HOLD_HEADER)})
HOLD_STATUSES = frozenset({"ON", "OFF"})
DAYS_MAX = 36_500
YEARS_MAX = 100
# Latest year of a retention end, which must still be a valid date when rounded up.
YEAR_MAX = 9998
SECOND_US = 1_000_000
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}.*")
_NUMBER = re.compile(r"-?[0-9]{1,18}")
DATE_IN_PAST = "The retain until date must be in the future!"


# -- Bucket configuration -------------------------------------------------------------------------


def parse_configuration(node: Node) -> BucketLock:
    """Parse an `<ObjectLockConfiguration>`.

    Raise MalformedXML or InvalidArgument if it is invalid.
    """
    node.only("ObjectLockEnabled", "Rule")
    if node.value("ObjectLockEnabled") != "Enabled":
        raise S3Error("MalformedXML")
    rule = node.one("Rule")
    if rule is None:
        return BucketLock()
    rule.only("DefaultRetention")
    retention_node = rule.one("DefaultRetention")
    if retention_node is None:
        raise S3Error("MalformedXML")
    if retention_node.one("DefaultEventHold") is not None:
        raise not_implemented("DefaultEventHold")
    retention_node.only("Mode", "Days", "Years")
    mode, days, years = (
        retention_node.value("Mode"),
        retention_node.value("Days"),
        retention_node.value("Years"),
    )
    if mode not in object_lock.MODES or (days is None) == (years is None):
        raise S3Error("MalformedXML")
    if days is not None:
        return BucketLock(mode, days=_period("Days", days, DAYS_MAX))
    return BucketLock(mode, years=_period("Years", years or "", YEARS_MAX))


def _period(name: str, text: str, maximum: int) -> int:
    text = text.strip()
    if not _NUMBER.fullmatch(text):
        raise S3Error("MalformedXML")
    if int(text) < 1:
        message = "Default retention period must be a positive integer value."
        raise invalid_argument(name, text, message)
    if int(text) > maximum:
        raise invalid_argument(name, text, "Default retention period too large.")
    return int(text)


def render_configuration(bucket_lock: BucketLock) -> bytes:
    """Render an `<ObjectLockConfiguration>` document."""
    rule = ""
    if bucket_lock.mode:
        period = (
            element("Days", bucket_lock.days)
            if bucket_lock.days
            else element("Years", bucket_lock.years)
        )
        retention_xml = (
            f"<DefaultRetention>{element('Mode', bucket_lock.mode)}{period}</DefaultRetention>"
        )
        rule = f"<Rule>{retention_xml}</Rule>"
    return document("ObjectLockConfiguration", element("ObjectLockEnabled", "Enabled"), rule)


# -- Version locks --------------------------------------------------------------------------------


def parse_retention(node: Node, now_us: int) -> dict[str, str]:
    """Parse a `<Retention>` into lock attributes.

    An empty document yields no attributes, which ends the retention.

    Raises:
        S3Error: MalformedXML or InvalidArgument.
    """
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
        raise invalid_argument("RetainUntilDate", until or "", DATE_IN_PAST)
    return object_lock.retention(mode, until_us)


def render_retention(attributes: Mapping[str, str]) -> bytes:
    """Render a version's `<Retention>`, or raise NoSuchObjectLockConfiguration."""
    if object_lock.MODE not in attributes:
        raise S3Error("NoSuchObjectLockConfiguration")
    until = element("RetainUntilDate", format_retain_until(attributes[object_lock.UNTIL]))
    return document("Retention", element("Mode", attributes[object_lock.MODE]), until)


def parse_hold(node: Node) -> str:
    """Return the status of a `<LegalHold>` (ON or OFF), or raise MalformedXML."""
    node.only("Status")
    status = node.value("Status")
    if status not in HOLD_STATUSES:
        raise S3Error("MalformedXML")
    return status


def render_hold(attributes: Mapping[str, str]) -> bytes:
    """Render a version's `<LegalHold>`.

    Raise NoSuchObjectLockConfiguration if none was ever set.
    """
    if object_lock.HOLD not in attributes:
        raise S3Error("NoSuchObjectLockConfiguration")
    return document("LegalHold", element("Status", attributes[object_lock.HOLD]))


def parse_headers(headers: Mapping[bytes, bytes], now_us: int) -> dict[str, str]:
    """Parse the lock headers for a new version. Raise InvalidArgument if invalid."""
    if HEADERS.isdisjoint(headers):
        return {}
    mode, until, hold = (
        header_text(headers[name.encode()]) if name.encode() in headers else None
        for name in (MODE_HEADER, UNTIL_HEADER, HOLD_HEADER)
    )
    result: dict[str, str] = {}
    if hold is not None:
        if hold not in HOLD_STATUSES:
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
        raise invalid_argument(UNTIL_HEADER, until, DATE_IN_PAST)
    return result | object_lock.retention(mode, until_us)


def condition_values(attributes: Mapping[str, str], now_us: int) -> dict[str, tuple[str, ...]]:
    """Return the policy condition values for a request's lock attributes."""
    values: dict[str, tuple[str, ...]] = {}
    if object_lock.HOLD in attributes:
        values["s3:object-lock-legal-hold"] = (attributes[object_lock.HOLD],)
    if object_lock.MODE in attributes:
        until = attributes[object_lock.UNTIL]
        days = -(-(int(until) - now_us) // object_lock.DAY_US)
        values["s3:object-lock-mode"] = (attributes[object_lock.MODE],)
        values["s3:object-lock-retain-until-date"] = (format_retain_until(until),)
        values["s3:object-lock-remaining-retention-days"] = (str(days),)
    return values


def format_retain_until(until_us: str) -> str:
    """Format a retention end for documents and headers, to the millisecond."""
    seconds, rest_us = divmod(int(until_us), SECOND_US)
    return iso_time(seconds).replace(".000Z", f".{rest_us // 1000:03d}Z")


def _time_us(text: str) -> int | None:
    """Parse a timestamp (UTC by default) into µs since 1970, or None if invalid."""
    try:
        parsed = datetime.fromisoformat(text) if _DATE.fullmatch(text) else None
        if parsed is None:
            return None
        parsed = (parsed if parsed.tzinfo else parsed.replace(tzinfo=UTC)).astimezone(UTC)
    except (ValueError, OverflowError):
        return None
    if parsed.year > YEAR_MAX:
        return None
    return int(parsed.timestamp()) * SECOND_US + parsed.microsecond
