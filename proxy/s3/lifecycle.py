"""Lifecycle rules of a bucket: the document that clients send, and which objects and uploads a rule ends or moves when. Pure.

Reference: Amazon S3 User Guide, "Managing the lifecycle of objects".
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable, Mapping, Sequence
from email.utils import formatdate
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import quote

import msgspec
from msgspec.structs import replace

from core.errors import Corrupt
from proxy.s3 import storage_class, tagging
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.sigv4 import iso_time
from proxy.s3.xml import Node, document, element
from store import object_lock
from store.record import ObjectRecord

ATTRIBUTE = "s3:lifecycle"
# What objects are too small for transitions. Both settings say the same of all classes but archives; programs wait until a bucket says
# what they set.
MINIMUM_ATTRIBUTE = "s3:lifecycle-minimum"
MINIMUM_HEADER = "x-amz-transition-default-minimum-object-size"
MINIMUM = "all_storage_classes_128K"
MOVED_BYTES_MIN = 128 * 1024  # unless the rule itself is about sizes
SECOND_US = 1_000_000
DAY_US = 86_400 * SECOND_US
RULES_MAX = 1000
KEPT_CHARS_MAX = 64 * 1024  # it is part of the bucket's record, which every request reads
ID_CHARS_MAX = 255
PREFIX_CHARS_MAX = 1024
DAYS_MAX = 1 << 31
YEAR_10000_S = 253_402_300_800
TRANSITION, NONCURRENT_TRANSITION = "Transition", "NoncurrentVersionTransition"
ACTIONS = frozenset(
    {"Expiration", "AbortIncompleteMultipartUpload", "NoncurrentVersionExpiration"}
    | {TRANSITION, NONCURRENT_TRANSITION}
)
CHILDREN = ACTIONS | {"ID", "Status", "Filter", "Prefix"}
INFREQUENT = frozenset({"STANDARD_IA", "ONEZONE_IA"})
INFREQUENT_DAYS_MIN = 30
NEWER_MAX = 100


class Transition(msgspec.Struct, frozen=True, omit_defaults=True):
    """When objects get another class: after `days`, or from a date on. `kept`: so many of the newest old versions stay."""

    storage_class: str
    days: int = 0
    date_us: int = 0
    kept: int = 0

    def is_due(self, since_us: int, now_us: int, day_us: int) -> bool:
        """Whether the time has come for what was changed, or followed by a newer version, then."""
        return (self.date_us or _after(since_us, self.days, day_us)) <= now_us


class Rule(msgspec.Struct, frozen=True, omit_defaults=True):
    """One rule. `days` and `abort_days` are 0 where there is no such action, `date_us` likewise.

    `noncurrent_days`, `noncurrent_kept` and `markers` are about versions. `plain`: its prefix stood outside of a filter; `blank`: the
    filter names an empty one. Terraform waits for the very rule that it sent.
    """

    id: str
    enabled: bool
    prefix: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    larger_than: int | None = None  # bytes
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
        """Whether it is about an object, as far as a listing tells."""
        if not key.startswith(self.prefix):
            return False
        if self.larger_than is not None and size <= self.larger_than:
            return False
        return self.smaller_than is None or size < self.smaller_than

    def fits(self, key: str, record: ObjectRecord) -> bool:
        """Whether it is about an object."""
        if not self.covers(key, record.size):
            return False
        held = dict(tagging.decoded(record.attributes.get(tagging.ATTRIBUTE, "")))
        return all(held.get(name) == value for name, value in self.tags)

    def end_us(self, modified_us: int, day_us: int = DAY_US) -> int | None:
        """When an object that was last changed then expires; None for never.

        Days end at midnight UTC, but for those of tests, which are shorter.
        """
        if self.date_us:
            return self.date_us
        return _after(modified_us, self.days, day_us) if self.days else None

    def abort_us(self, begun_us: int, day_us: int = DAY_US) -> int | None:
        """When an upload that was begun then is given up; None for never."""
        return _after(begun_us, self.abort_days, day_us) if self.abort_days else None

    def classes_of(self, size: int, modified_us: int, now_us: int, day_us: int) -> set[str]:
        """Storage classes that it has by now for an object that it is about."""
        return {
            one.storage_class
            for one in self.transitions
            if self._moves(size) and one.is_due(modified_us, now_us, day_us)
        }

    def classes_of_version(
        self, versions: Sequence[ObjectRecord], number: int, now_us: int, day_us: int
    ) -> set[str]:
        """The same for one of an object's older versions (newest first)."""
        followed_us = versions[number - 1].modified_us
        return {
            one.storage_class
            for one in self.noncurrent_transitions
            if number > one.kept
            and self._moves(versions[number].size)
            and one.is_due(followed_us, now_us, day_us)
        }

    def _moves(self, size: int) -> bool:
        is_about_sizes = (self.larger_than, self.smaller_than) != (None, None)
        return is_about_sizes or size >= MOVED_BYTES_MIN

    def ends_version(
        self, key: str, versions: Sequence[ObjectRecord], number: int, now_us: int, day_us: int
    ) -> bool:
        """Whether it is about one of an object's versions (newest first), which a newer one has followed for long enough."""
        if not self.noncurrent_days or number <= self.noncurrent_kept:
            return False
        followed_us = versions[number - 1].modified_us
        is_due = _after(followed_us, self.noncurrent_days, day_us) <= now_us
        return is_due and self.fits(key, versions[number])

    def ends_marker(self, key: str, marker: ObjectRecord, now_us: int, day_us: int) -> bool:
        """Whether it is about a marker that has no version under it any more."""
        if not key.startswith(self.prefix) or self.tags:
            return False
        end_us = self.end_us(marker.modified_us, day_us)
        return bool(self.markers) or (end_us is not None and end_us <= now_us)


def over(
    rules: Sequence[Rule], key: str, versions: Sequence[ObjectRecord], now_us: int, day_us: int
) -> list[ObjectRecord]:
    """Versions that rules end, of all of an object, newest first; and its marker, if that would be all that is left.

    Locks end by the same clock, which does not leap.
    """
    ended = [
        one
        for number, one in enumerate(versions)
        if number
        and not object_lock.is_locked(one.attributes, now_us)
        and any(rule.ends_version(key, versions, number, now_us, day_us) for rule in rules)
    ]
    if versions and versions[0].is_marker and len(ended) == len(versions) - 1:
        marker = versions[0]
        if any(rule.ends_marker(key, marker, now_us, day_us) for rule in rules):
            ended.append(marker)
    return ended


def moved(
    rules: Sequence[Rule],
    key: str,
    versions: Sequence[ObjectRecord],
    now_us: int,
    day_us: int,
) -> list[tuple[ObjectRecord, str]]:
    """Older versions that rules give another storage class, each with that, of all of an object, newest first."""
    found = []
    for number, one in enumerate(versions):
        if not number or one.is_marker:
            continue
        wanted = [
            rule.classes_of_version(versions, number, now_us, day_us)
            for rule in rules
            if rule.noncurrent_transitions and rule.fits(key, one)
        ]
        name = storage_class.onward(storage_class.class_of(one.attributes), set().union(*wanted))
        if name:
            found.append((one, name))
    return found


def _after(start_us: int, days: int, day_us: int) -> int:
    end_us = start_us + days * day_us
    return end_us if day_us != DAY_US else -(-end_us // DAY_US) * DAY_US


def expiration_of(
    bucket: Mapping[str, str], key: str, record: ObjectRecord
) -> list[tuple[str, str]]:
    """The header that says when the newest version of an object expires, and by which rule. Raises Corrupt."""
    if ATTRIBUTE not in bucket:
        return []
    ends = [
        (end_us, rule.id)
        for rule in rules_of(bucket)
        if rule.enabled and rule.fits(key, record)
        for end_us in [rule.end_us(record.modified_us)]
        if end_us is not None
    ]
    if not ends:
        return []
    end_us, rule_id = min(ends)
    date = formatdate(end_us // SECOND_US, usegmt=True)
    return [("x-amz-expiration", f'expiry-date="{date}", rule-id="{quote(rule_id, safe=" ")}"')]


def abortion_of(bucket: Mapping[str, str], key: str, now_us: int) -> list[tuple[str, str]]:
    """The headers that say when an upload that begins now is given up. Raises Corrupt."""
    if ATTRIBUTE not in bucket:
        return []
    ends = [
        (end_us, rule.id)
        for rule in rules_of(bucket)
        if rule.enabled and key.startswith(rule.prefix)
        for end_us in [rule.abort_us(now_us)]
        if end_us is not None
    ]
    if not ends:
        return []
    end_us, rule_id = min(ends)
    date = formatdate(end_us // SECOND_US, usegmt=True)
    return [("x-amz-abort-date", date), ("x-amz-abort-rule-id", quote(rule_id, safe=" "))]


def minimum_of_header(value: str | None) -> str | None:
    """The attribute that keeps a bucket's smallest size for transitions, None for the default. Raises InvalidArgument."""
    if value in {None, MINIMUM}:
        return None
    if value != "varies_by_storage_class":
        raise invalid_argument(MINIMUM_HEADER, value or "", "Invalid minimum object size.")
    return value


# -- as it is kept -------------------------------------------------------------------------------


def kept(rules: Sequence[Rule]) -> str:
    """Rules as one attribute of the bucket. Raises InvalidRequest when they are too long."""
    text = msgspec.json.encode(rules).decode()
    if len(text) > KEPT_CHARS_MAX:
        raise S3Error("InvalidRequest", f"The rules take more than {KEPT_CHARS_MAX} characters.")
    return text


def rules_of(attributes: Mapping[str, str]) -> tuple[Rule, ...]:
    """The rules of a bucket, none if it has no configuration. Raises Corrupt."""
    text = attributes.get(ATTRIBUTE)
    return _parsed(text) if text else ()


@lru_cache(maxsize=256)
def _parsed(text: str) -> tuple[Rule, ...]:
    try:
        return msgspec.json.decode(text, type=tuple[Rule, ...])
    except msgspec.MsgspecError as error:
        raise Corrupt("BadRules", f"lifecycle rules cannot be read: {error}") from None


# -- as it is sent -------------------------------------------------------------------------------


class _Filter(NamedTuple):
    prefix: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    larger_than: int | None = None
    smaller_than: int | None = None
    blank: bool = False


def of_document(node: Node, new_ids: Iterable[str]) -> tuple[Rule, ...]:
    """Rules of a `<LifecycleConfiguration>`; `new_ids` are for those without. Raises S3Error as Amazon documents."""
    found = node.all("Rule")
    if not found or len(found) != len(node.children):
        raise S3Error("MalformedXML")
    if len(found) > RULES_MAX:
        raise S3Error("InvalidRequest", f"There cannot be more than {RULES_MAX} rules.")
    rules = tuple(_rule(one, new_id) for one, new_id in zip(found, new_ids, strict=False))
    if len({rule.id for rule in rules}) < len(rules):
        text = "Rule ID must be unique. Found same ID for more than one rule"
        raise S3Error("InvalidArgument", text)
    return rules


def _rule(node: Node, new_id: str) -> Rule:
    if any(child.name not in CHILDREN for child in node.children):
        raise S3Error("MalformedXML")  # a condition out of its place would narrow nothing
    status = node.value("Status")
    if status not in {"Enabled", "Disabled"}:
        raise S3Error("MalformedXML")
    name = node.value("ID") or new_id
    if len(name) > ID_CHARS_MAX:
        text = f"ID length should not exceed allowed limit of {ID_CHARS_MAX}"
        raise S3Error("InvalidArgument", text)
    prefix, condition = _prefix(node), node.one("Filter")
    if (prefix is None) == (condition is None):
        raise S3Error("MalformedXML")
    chosen = _Filter(prefix or "") if condition is None else _filter(condition)
    if len(chosen.prefix) > PREFIX_CHARS_MAX:
        raise S3Error("InvalidRequest", "The maximum size of a prefix is 1024.")
    if not any(child.name in ACTIONS for child in node.children):
        text = "At least one action needs to be specified in a rule."
        raise S3Error("InvalidRequest", text)
    rule = Rule(
        name,
        status == "Enabled",
        **chosen._asdict(),
        abort_days=_abort(node, chosen),
        plain=condition is None,
    )
    rule = _with_noncurrent(_with_expiration(rule, node.one("Expiration")), node)
    if rule.markers is not None and rule.tags:
        raise S3Error("InvalidRequest", "ExpiredObjectDeleteMarker cannot be specified with Tags.")
    return _with_transitions(rule, node)


def _prefix(node: Node) -> str | None:
    """The text of a prefix; one that holds elements instead would be about every object."""
    found = node.one("Prefix")
    if found is not None and found.children:
        raise S3Error("MalformedXML")
    return None if found is None else found.text


def _filter(node: Node) -> _Filter:
    """The one condition of a filter, or those within `<And>`."""
    if len(node.children) > 1 or node.text.strip():  # a bare text would be about every object
        raise S3Error("MalformedXML")
    both = node.one("And")
    if both is not None and len(both.children) < 2:
        raise S3Error("MalformedXML")
    source = node if both is None else both
    known = {"Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"}
    if any(child.name not in known for child in source.children):
        raise S3Error("MalformedXML")
    tags = []
    for tag in source.all("Tag"):
        key, value = tag.only("Key", "Value").value("Key"), tag.value("Value")
        if key is None or value is None:
            raise S3Error("MalformedXML")
        tags.append((key, value))
    least, most = source.number("ObjectSizeGreaterThan"), source.number("ObjectSizeLessThan")
    if least is not None and most is not None and most <= least + 1:
        text = "'ObjectSizeLessThan' has to be a value greater than 'ObjectSizeGreaterThan'."
        raise S3Error("InvalidRequest", text)
    checked = tuple(tagging.checked(tags, tagging.OBJECT_TAGS_MAX))
    prefix = _prefix(source)
    return _Filter(prefix or "", checked, least, most, blank=prefix == "")


def _days(node: Node, name: str, action: str, least: int = 1) -> int:
    """A number of days, 0 where it is not given."""
    text = node.value(name)
    if text is None:
        return 0
    text = text.strip()
    number = int(text) if text.isascii() and text.isdigit() and len(text) < 11 else -1
    if not least <= number < DAYS_MAX:
        kind = "a positive integer" if least == 1 else f"greater than or equal to {least}"
        raise S3Error("InvalidArgument", f"'{name}' for {action} action must be {kind}")
    return number


def _with_expiration(rule: Rule, node: Node | None) -> Rule:
    if node is None:
        return rule
    if len(node.children) != 1:  # days, a date, or delete markers
        raise S3Error("MalformedXML")
    marker = node.value("ExpiredObjectDeleteMarker")
    if marker is not None:
        if marker not in {"true", "false"}:
            raise S3Error("MalformedXML")
        return replace(rule, markers=marker == "true")
    date = node.value("Date")
    if date is not None:
        return replace(rule, date_us=_date_us(date.strip()))
    days = _days(node, "Days", "Expiration")
    if not days:
        raise S3Error("MalformedXML")
    return replace(rule, days=days)


def _date_us(text: str) -> int:
    try:
        found = dt.datetime.fromisoformat(text)
    except ValueError:
        raise S3Error("MalformedXML") from None
    if "-" not in text:  # ISO 8601 has shorter forms, S3 has not
        raise S3Error("MalformedXML")
    seconds = (found if found.tzinfo else found.replace(tzinfo=dt.UTC)).timestamp()
    if seconds % 86_400 or seconds <= 0:
        raise S3Error("InvalidArgument", "'Date' must be at midnight GMT")
    if seconds >= YEAR_10000_S:  # by its zone; no document could show it
        raise S3Error("MalformedXML")
    return int(seconds) * SECOND_US


def _with_noncurrent(rule: Rule, parent: Node) -> Rule:
    node = parent.one("NoncurrentVersionExpiration")
    if node is None:
        return rule
    action = "NoncurrentVersionExpiration"
    node.only("NoncurrentDays", "NewerNoncurrentVersions")
    days, newer = _days(node, "NoncurrentDays", action), node.number("NewerNoncurrentVersions")
    if not days:
        raise S3Error("MalformedXML")
    return replace(rule, noncurrent_days=days, noncurrent_kept=newer or 0)


def _with_transitions(rule: Rule, node: Node) -> Rule:
    """The rule with what moves objects. Raises InvalidStorageClass for a class that nothing stands for."""
    current = tuple(_transition(one) for one in node.all(TRANSITION))
    older = tuple(_noncurrent_transition(one) for one in node.all(NONCURRENT_TRANSITION))
    for name, found, end in (
        (TRANSITION, current, rule.days),
        (NONCURRENT_TRANSITION, older, rule.noncurrent_days),
    ):
        if len({one.storage_class for one in found}) < len(found):
            text = f"'StorageClass' must be different for '{name}' actions in same 'Rule'"
            raise S3Error("InvalidRequest", text)
        if end and any(one.days >= end for one in found):
            text = f"Days in the Expiration action must be greater than those in the {name} action"
            raise S3Error("InvalidArgument", text)
    is_dated = {bool(one.date_us) for one in current}
    if rule.days or rule.date_us:
        is_dated.add(bool(rule.date_us))
    if len(is_dated) > 1:
        text = "Found mixed 'Date' and 'Days' based Expiration and Transition actions in lifecycle rule"
        raise S3Error("InvalidRequest", text)
    return replace(rule, transitions=current, noncurrent_transitions=older)


def _transition(node: Node) -> Transition:
    name = _class(node.only("Days", "Date", "StorageClass"))
    date, days = node.value("Date"), node.value("Days")
    if (date is None) == (days is None):
        raise S3Error("MalformedXML")
    if date is not None:
        return Transition(name, date_us=_date_us(date.strip()))
    return Transition(name, _days(node, "Days", TRANSITION, _days_min(name)))


def _noncurrent_transition(node: Node) -> Transition:
    name = _class(node.only("NoncurrentDays", "NewerNoncurrentVersions", "StorageClass"))
    if node.value("NoncurrentDays") is None:
        raise S3Error("MalformedXML")
    days = _days(node, "NoncurrentDays", NONCURRENT_TRANSITION, _days_min(name))
    newer = node.number("NewerNoncurrentVersions")
    if newer is not None and not 0 < newer <= NEWER_MAX:
        text = f"'NewerNoncurrentVersions' must be between 1 and {NEWER_MAX}"
        raise S3Error("InvalidArgument", text)
    return Transition(name, days, kept=newer or 0)


def _class(node: Node) -> str:
    name = node.value("StorageClass")
    if name is None:
        raise S3Error("MalformedXML")
    if name not in storage_class.ONWARD[storage_class.STANDARD]:
        raise storage_class.invalid(name)
    return name


def _days_min(name: str) -> int:
    return INFREQUENT_DAYS_MIN if name in INFREQUENT else 0


def _abort(rule: Node, chosen: _Filter) -> int:
    node = rule.one("AbortIncompleteMultipartUpload")
    if node is None:
        return 0
    if chosen.tags:
        text = "AbortIncompleteMultipartUpload cannot be specified with Tags."
        raise S3Error("InvalidRequest", text)
    if chosen.larger_than is not None or chosen.smaller_than is not None:
        text = "AbortIncompleteMultipartUpload cannot be specified with Object Size."
        raise S3Error("InvalidRequest", text)
    days = _days(node, "DaysAfterInitiation", "AbortIncompleteMultipartUpload")
    if not days:
        raise S3Error("MalformedXML")
    return days


def render(rules: Iterable[Rule]) -> bytes:
    """The document again."""
    return document("LifecycleConfiguration", *(_rendered(rule) for rule in rules))


def _rendered(rule: Rule) -> str:
    parts = [element("ID", rule.id)]
    if rule.plain:
        parts.append(element("Prefix", rule.prefix))
    else:
        conditions = _conditions(rule)
        inner = "".join(conditions)
        parts.append(f"<Filter>{f'<And>{inner}</And>' if len(conditions) > 1 else inner}</Filter>")
    parts.append(element("Status", "Enabled" if rule.enabled else "Disabled"))
    if rule.days:
        parts.append(f"<Expiration>{element('Days', rule.days)}</Expiration>")
    elif rule.date_us:
        date = element("Date", iso_time(rule.date_us // SECOND_US))
        parts.append(f"<Expiration>{date}</Expiration>")
    elif rule.markers is not None:
        marker = element("ExpiredObjectDeleteMarker", "true" if rule.markers else "false")
        parts.append(f"<Expiration>{marker}</Expiration>")
    if rule.noncurrent_days:
        days = element("NoncurrentDays", rule.noncurrent_days)
        newer = (
            element("NewerNoncurrentVersions", rule.noncurrent_kept) if rule.noncurrent_kept else ""
        )
        parts.append(f"<NoncurrentVersionExpiration>{days}{newer}</NoncurrentVersionExpiration>")
    parts += [_rendered_transition(one) for one in rule.transitions]
    for one in rule.noncurrent_transitions:
        newer = element("NewerNoncurrentVersions", one.kept) if one.kept else ""
        told = element("NoncurrentDays", one.days) + newer
        told += element("StorageClass", one.storage_class)
        parts.append(f"<{NONCURRENT_TRANSITION}>{told}</{NONCURRENT_TRANSITION}>")
    if rule.abort_days:
        days = element("DaysAfterInitiation", rule.abort_days)
        parts.append(f"<AbortIncompleteMultipartUpload>{days}</AbortIncompleteMultipartUpload>")
    return f"<Rule>{''.join(parts)}</Rule>"


def _rendered_transition(one: Transition) -> str:
    when = element("Days", one.days)
    if one.date_us:
        when = element("Date", iso_time(one.date_us // SECOND_US))
    return f"<{TRANSITION}>{when}{element('StorageClass', one.storage_class)}</{TRANSITION}>"


def _conditions(rule: Rule) -> list[str]:
    tags = [
        f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in rule.tags
    ]
    sizes = {"ObjectSizeGreaterThan": rule.larger_than, "ObjectSizeLessThan": rule.smaller_than}
    limits = [element(name, size) for name, size in sizes.items() if size is not None]
    has_prefix = rule.prefix or rule.blank
    return [*([element("Prefix", rule.prefix)] if has_prefix else []), *tags, *limits]
