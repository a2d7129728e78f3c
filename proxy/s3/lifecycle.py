"""Bucket lifecycle rules: evaluation and storage format. Pure.

Reference: Amazon S3 User Guide, "Managing the lifecycle of objects".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from email.utils import formatdate
from functools import lru_cache
from urllib.parse import quote

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from proxy.s3 import storage_class
from proxy.s3.protocol import tagging
from proxy.s3.protocol.errors import S3Error, invalid_argument
from store import object_lock
from store.record import ObjectRecord

ATTRIBUTE = "s3:lifecycle"
# The minimum object size setting for transitions. Both values are equivalent except for archive
# classes, but clients wait until the bucket returns the value they set.
MINIMUM_ATTRIBUTE = "s3:lifecycle-minimum"
MINIMUM_HEADER = "x-amz-transition-default-minimum-object-size"
MINIMUM = "all_storage_classes_128K"
TRANSITION_BYTES_MIN = 128 * 1024  # Applies unless the rule has its own size filter.
SECOND_US = 1_000_000
DAY_US = 86_400 * SECOND_US
# The rules are part of the bucket's record, which every request reads.
STORED_CHARS_MAX = 64 * 1024


class Transition(msgspec.Struct, frozen=True, omit_defaults=True):
    """A storage class transition, after `days` or from a date.

    `kept` is the number of newest noncurrent versions that are exempt.
    """

    storage_class: str
    days: int = 0
    date_us: int = 0
    kept: int = 0

    def is_due(self, since_us: int, now_us: int, day_us: int) -> bool:
        """Return True if the transition is due at `now_us`.

        The days count from `since_us`, when the object was modified or became noncurrent.
        """
        return (self.date_us or _deadline_us(since_us, self.days, day_us)) <= now_us


class Rule(msgspec.Struct, frozen=True, omit_defaults=True):
    """One lifecycle rule.

    `days`, `date_us` and `abort_days` are 0 if the rule does not have that action.
    `noncurrent_days` and `noncurrent_kept` control the expiry of noncurrent versions. `markers` is
    the value of ExpiredObjectDeleteMarker, or None if it is absent.

    `plain` and `blank` record how the client wrote the prefix: outside a `<Filter>` (`plain`), or
    as an empty prefix inside one (`blank`). Terraform waits until it reads back exactly the rule
    that it sent.
    """

    id: str
    enabled: bool
    prefix: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    larger_than: int | None = None  # In bytes.
    smaller_than: int | None = None
    days: int = 0
    date_us: int = 0
    abort_days: int = 0
    noncurrent_days: int = 0
    noncurrent_kept: int = 0
    markers: bool | None = None
    transitions: tuple[Transition, ...] = ()
    noncurrent_transitions: tuple[Transition, ...] = ()
    plain: bool = False
    blank: bool = False

    def covers(self, key: str, size: int) -> bool:
        """Return True if the rule's prefix and size filters match an object."""
        if not key.startswith(self.prefix):
            return False
        if self.larger_than is not None and size <= self.larger_than:
            return False
        return self.smaller_than is None or size < self.smaller_than

    def applies_to(self, key: str, record: ObjectRecord) -> bool:
        """Return True if the rule matches an object, including its tags."""
        if not self.covers(key, record.size):
            return False
        object_tags = dict(tagging.decode(record.attributes.get(tagging.ATTRIBUTE, "")))
        return all(object_tags.get(name) == value for name, value in self.tags)

    def expiry_us(self, modified_us: int, day_us: int = DAY_US) -> int | None:
        """Return the expiry time of an object modified at `modified_us`, or None.

        Times are rounded up to midnight UTC, except with the shorter days that tests use.
        """
        if self.date_us:
            return self.date_us
        return _deadline_us(modified_us, self.days, day_us) if self.days else None

    def abort_us(self, started_us: int, day_us: int = DAY_US) -> int | None:
        """Return the abort time of an upload started at `started_us`, or None for never."""
        return _deadline_us(started_us, self.abort_days, day_us) if self.abort_days else None

    def due_classes(self, size: int, modified_us: int, now_us: int, day_us: int) -> set[str]:
        """Return the storage classes of the transitions due for a matching object."""
        return {
            transition.storage_class
            for transition in self.transitions
            if self._allows_transition(size) and transition.is_due(modified_us, now_us, day_us)
        }

    def due_version_classes(
        self, versions: Sequence[ObjectRecord], number: int, now_us: int, day_us: int
    ) -> set[str]:
        """Return the target storage classes of the transitions due for `versions[number]`.

        `versions` is ordered newest first, and `number` must select a noncurrent version.
        """
        noncurrent_since_us = versions[number - 1].modified_us
        return {
            transition.storage_class
            for transition in self.noncurrent_transitions
            if number > transition.kept
            and self._allows_transition(versions[number].size)
            and transition.is_due(noncurrent_since_us, now_us, day_us)
        }

    def _allows_transition(self, size: int) -> bool:
        has_size_filter = (self.larger_than, self.smaller_than) != (None, None)
        return has_size_filter or size >= TRANSITION_BYTES_MIN

    def expires_version(
        self, key: str, versions: Sequence[ObjectRecord], number: int, now_us: int, day_us: int
    ) -> bool:
        """Return True if the rule expires noncurrent version `number` (newest first)."""
        if not self.noncurrent_days or number <= self.noncurrent_kept:
            return False
        noncurrent_since_us = versions[number - 1].modified_us
        is_due = _deadline_us(noncurrent_since_us, self.noncurrent_days, day_us) <= now_us
        return is_due and self.applies_to(key, versions[number])

    def expires_marker(self, key: str, marker: ObjectRecord, now_us: int, day_us: int) -> bool:
        """Return True if the rule removes a delete marker with no remaining versions."""
        if not key.startswith(self.prefix) or self.tags:
            return False
        end_us = self.expiry_us(marker.modified_us, day_us)
        return bool(self.markers) or (end_us is not None and end_us <= now_us)


def exempt_count(rules: Sequence[Rule]) -> int:
    """Return how many of the newest versions, including the current one, a rule may exempt."""
    exempt_counts = [rule.noncurrent_kept for rule in rules]
    exempt_counts += [
        transition.kept for rule in rules for transition in rule.noncurrent_transitions
    ]
    return 1 + max(exempt_counts, default=0)


def expired_versions(
    rules: Sequence[Rule], key: str, versions: Sequence[ObjectRecord], now_us: int, day_us: int
) -> list[ObjectRecord]:
    """Return the versions of an object that the rules expire. `versions` is newest first.

    A version that Object Lock protects at `now_us` never expires. A current delete marker is
    included if all older versions expire and a rule removes expired delete markers.
    """
    expired = [
        version
        for number, version in enumerate(versions)
        if number
        and not object_lock.is_locked(version.attributes, now_us)
        and any(rule.expires_version(key, versions, number, now_us, day_us) for rule in rules)
    ]
    if versions and versions[0].is_marker and len(expired) == len(versions) - 1:
        marker = versions[0]
        if any(rule.expires_marker(key, marker, now_us, day_us) for rule in rules):
            expired.append(marker)
    return expired


def due_transitions(
    rules: Sequence[Rule],
    key: str,
    versions: Sequence[ObjectRecord],
    now_us: int,
    day_us: int,
) -> list[tuple[ObjectRecord, str]]:
    """Return (version, new storage class) for each noncurrent version due to move.

    `versions` lists all versions of the object, newest first.
    """
    moves = []
    for number, version in enumerate(versions):
        if not number or version.is_marker:
            continue
        due_classes = [
            rule.due_version_classes(versions, number, now_us, day_us)
            for rule in rules
            if rule.noncurrent_transitions and rule.applies_to(key, version)
        ]
        name = storage_class.transition_target(
            storage_class.class_of(version.attributes), set().union(*due_classes)
        )
        if name:
            moves.append((version, name))
    return moves


def _deadline_us(start_us: int, days: int, day_us: int) -> int:
    end_us = start_us + days * day_us
    return end_us if day_us != DAY_US else -(-end_us // DAY_US) * DAY_US


def expiration_headers(
    bucket: Mapping[str, str], key: str, record: ObjectRecord
) -> list[tuple[str, str]]:
    """Return the x-amz-expiration header for an object's current version, if any.

    Raise Corrupt if the rules are unreadable.
    """
    if ATTRIBUTE not in bucket:
        return []
    deadlines = [
        (end_us, rule.id)
        for rule in rules_of(bucket)
        if rule.enabled and rule.applies_to(key, record)
        for end_us in [rule.expiry_us(record.modified_us)]
        if end_us is not None
    ]
    if not deadlines:
        return []
    end_us, rule_id = min(deadlines)
    date = formatdate(end_us // SECOND_US, usegmt=True)
    return [("x-amz-expiration", f'expiry-date="{date}", rule-id="{quote(rule_id, safe=" ")}"')]


def abort_headers(bucket: Mapping[str, str], key: str, now_us: int) -> list[tuple[str, str]]:
    """Return the abort date and rule headers for an upload that starts now.

    Raise Corrupt if the rules are unreadable.
    """
    if ATTRIBUTE not in bucket:
        return []
    deadlines = [
        (end_us, rule.id)
        for rule in rules_of(bucket)
        if rule.enabled and key.startswith(rule.prefix)
        for end_us in [rule.abort_us(now_us)]
        if end_us is not None
    ]
    if not deadlines:
        return []
    end_us, rule_id = min(deadlines)
    date = formatdate(end_us // SECOND_US, usegmt=True)
    return [("x-amz-abort-date", date), ("x-amz-abort-rule-id", quote(rule_id, safe=" "))]


def minimum_of_header(value: str | None) -> str | None:
    """Return the attribute for the minimum transition size, or None for the default.

    Raise InvalidArgument for an unknown value.
    """
    if value in {None, MINIMUM}:
        return None
    if value != "varies_by_storage_class":
        raise invalid_argument(MINIMUM_HEADER, value or "", "Invalid minimum object size.")
    return value


# -- Storage format -------------------------------------------------------------------------------


def encode_rules(rules: Sequence[Rule]) -> str:
    """Encode rules as a bucket attribute. Raise InvalidRequest if they are too long."""
    text = msgspec.json.encode(rules).decode()
    if len(text) > STORED_CHARS_MAX:
        raise S3Error(
            "InvalidRequest",
            f"The lifecycle rules exceed the limit of {STORED_CHARS_MAX} characters.",
        )
    return text


def rules_of(attributes: Mapping[str, str]) -> tuple[Rule, ...]:
    """Return a bucket's rules, if any. Raise Corrupt if they are unreadable."""
    text = attributes.get(ATTRIBUTE)
    return _decode_rules(text) if text else ()


@lru_cache(maxsize=256)
def _decode_rules(text: str) -> tuple[Rule, ...]:
    try:
        return msgspec.json.decode(text, type=tuple[Rule, ...])
    except DECODE_ERRORS as error:
        raise Corrupt("BadRules", f"lifecycle rules cannot be read: {error}") from None
