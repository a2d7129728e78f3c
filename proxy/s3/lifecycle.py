"""Bucket lifecycle rules: parsing, rendering and evaluation. Pure.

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
# The minimum object size setting for transitions. Both values are equivalent except for archive
# classes, but clients wait until the bucket returns the value they set.
MINIMUM_ATTRIBUTE = "s3:lifecycle-minimum"
MINIMUM_HEADER = "x-amz-transition-default-minimum-object-size"
MINIMUM = "all_storage_classes_128K"
MOVED_BYTES_MIN = 128 * 1024  # Applies unless the rule has its own size filter.
SECOND_US = 1_000_000
DAY_US = 86_400 * SECOND_US
RULES_MAX = 1000
# The rules are part of the bucket's record, which every request reads.
KEPT_CHARS_MAX = 64 * 1024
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
    """A storage class transition, after `days` or from a date.

    `kept` is the number of newest noncurrent versions that are exempt.
    """

    storage_class: str
    days: int = 0
    date_us: int = 0
    kept: int = 0

    def is_due(self, since_us: int, now_us: int, day_us: int) -> bool:
        """Return True if due for an object modified, or made noncurrent, at `since_us`."""
        return (self.date_us or _after(since_us, self.days, day_us)) <= now_us


class Rule(msgspec.Struct, frozen=True, omit_defaults=True):
    """One lifecycle rule.

    `days`, `date_us` and `abort_days` are 0 if the action is absent. `noncurrent_days`,
    `noncurrent_kept` and `markers` apply to versions.

    `plain` means that the prefix was outside a filter, and `blank` that the filter has an empty
    prefix. Both are preserved because Terraform waits to read back exactly the rule it sent.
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
        object_tags = dict(tagging.decoded(record.attributes.get(tagging.ATTRIBUTE, "")))
        return all(object_tags.get(name) == value for name, value in self.tags)

    def end_us(self, modified_us: int, day_us: int = DAY_US) -> int | None:
        """Return the expiry time of an object modified at `modified_us`, or None.

        Times are rounded up to midnight UTC, except with the shorter days that tests use.
        """
        if self.date_us:
            return self.date_us
        return _after(modified_us, self.days, day_us) if self.days else None

    def abort_us(self, begun_us: int, day_us: int = DAY_US) -> int | None:
        """Return the abort time of an upload started at `begun_us`, or None for never."""
        return _after(begun_us, self.abort_days, day_us) if self.abort_days else None

    def classes_of(self, size: int, modified_us: int, now_us: int, day_us: int) -> set[str]:
        """Return the storage classes of the transitions due for a matching object."""
        return {
            transition.storage_class
            for transition in self.transitions
            if self._moves(size) and transition.is_due(modified_us, now_us, day_us)
        }

    def classes_of_version(
        self, versions: Sequence[ObjectRecord], number: int, now_us: int, day_us: int
    ) -> set[str]:
        """Return the storage classes due for noncurrent version `number` (newest first)."""
        followed_us = versions[number - 1].modified_us
        return {
            transition.storage_class
            for transition in self.noncurrent_transitions
            if number > transition.kept
            and self._moves(versions[number].size)
            and transition.is_due(followed_us, now_us, day_us)
        }

    def _moves(self, size: int) -> bool:
        is_about_sizes = (self.larger_than, self.smaller_than) != (None, None)
        return is_about_sizes or size >= MOVED_BYTES_MIN

    def ends_version(
        self, key: str, versions: Sequence[ObjectRecord], number: int, now_us: int, day_us: int
    ) -> bool:
        """Return True if the rule expires noncurrent version `number` (newest first)."""
        if not self.noncurrent_days or number <= self.noncurrent_kept:
            return False
        followed_us = versions[number - 1].modified_us
        is_due = _after(followed_us, self.noncurrent_days, day_us) <= now_us
        return is_due and self.applies_to(key, versions[number])

    def ends_marker(self, key: str, marker: ObjectRecord, now_us: int, day_us: int) -> bool:
        """Return True if the rule removes a delete marker with no remaining versions."""
        if not key.startswith(self.prefix) or self.tags:
            return False
        end_us = self.end_us(marker.modified_us, day_us)
        return bool(self.markers) or (end_us is not None and end_us <= now_us)


def over(
    rules: Sequence[Rule], key: str, versions: Sequence[ObjectRecord], now_us: int, day_us: int
) -> list[ObjectRecord]:
    """Return the expired versions among an object's `versions` (newest first).

    The delete marker is included if nothing else would remain and a rule removes it. Object locks
    are evaluated with the same clock, which does not jump.
    """
    ended = [
        version
        for number, version in enumerate(versions)
        if number
        and not object_lock.is_locked(version.attributes, now_us)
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
    """Return (version, new storage class) for each noncurrent version due to move.

    `versions` lists all versions of the object, newest first.
    """
    moves = []
    for number, version in enumerate(versions):
        if not number or version.is_marker:
            continue
        due_classes = [
            rule.classes_of_version(versions, number, now_us, day_us)
            for rule in rules
            if rule.noncurrent_transitions and rule.applies_to(key, version)
        ]
        name = storage_class.onward(
            storage_class.class_of(version.attributes), set().union(*due_classes)
        )
        if name:
            moves.append((version, name))
    return moves


def _after(start_us: int, days: int, day_us: int) -> int:
    end_us = start_us + days * day_us
    return end_us if day_us != DAY_US else -(-end_us // DAY_US) * DAY_US


def expiration_of(
    bucket: Mapping[str, str], key: str, record: ObjectRecord
) -> list[tuple[str, str]]:
    """Return the x-amz-expiration header for an object's current version, if any.

    Raise Corrupt if the rules are unreadable.
    """
    if ATTRIBUTE not in bucket:
        return []
    ends = [
        (end_us, rule.id)
        for rule in rules_of(bucket)
        if rule.enabled and rule.applies_to(key, record)
        for end_us in [rule.end_us(record.modified_us)]
        if end_us is not None
    ]
    if not ends:
        return []
    end_us, rule_id = min(ends)
    date = formatdate(end_us // SECOND_US, usegmt=True)
    return [("x-amz-expiration", f'expiry-date="{date}", rule-id="{quote(rule_id, safe=" ")}"')]


def abortion_of(bucket: Mapping[str, str], key: str, now_us: int) -> list[tuple[str, str]]:
    """Return the abort date and rule headers for an upload that starts now.

    Raise Corrupt if the rules are unreadable.
    """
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
    if len(text) > KEPT_CHARS_MAX:
        raise S3Error(
            "InvalidRequest",
            f"The lifecycle rules exceed the limit of {KEPT_CHARS_MAX} characters.",
        )
    return text


def rules_of(attributes: Mapping[str, str]) -> tuple[Rule, ...]:
    """Return a bucket's rules, if any. Raise Corrupt if they are unreadable."""
    text = attributes.get(ATTRIBUTE)
    return _parsed(text) if text else ()


@lru_cache(maxsize=256)
def _parsed(text: str) -> tuple[Rule, ...]:
    try:
        return msgspec.json.decode(text, type=tuple[Rule, ...])
    except msgspec.MsgspecError as error:
        raise Corrupt("BadRules", f"lifecycle rules cannot be read: {error}") from None


# -- Wire format ----------------------------------------------------------------------------------


class _Filter(NamedTuple):
    prefix: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    larger_than: int | None = None
    smaller_than: int | None = None
    blank: bool = False


def of_document(node: Node, new_ids: Iterable[str]) -> tuple[Rule, ...]:
    """Parse a `<LifecycleConfiguration>`, raising S3Error as Amazon documents.

    `new_ids` supplies IDs for rules that have none.
    """
    rule_nodes = node.all("Rule")
    if not rule_nodes or len(rule_nodes) != len(node.children):
        raise S3Error("MalformedXML")
    if len(rule_nodes) > RULES_MAX:
        raise S3Error("InvalidRequest", f"There cannot be more than {RULES_MAX} rules.")
    rules = tuple(
        _rule(rule_node, new_id) for rule_node, new_id in zip(rule_nodes, new_ids, strict=False)
    )
    if len({rule.id for rule in rules}) < len(rules):
        text = "Rule ID must be unique. Found same ID for more than one rule"
        raise S3Error("InvalidArgument", text)
    return rules


def _rule(node: Node, new_id: str) -> Rule:
    if any(child.name not in CHILDREN for child in node.children):
        # A misplaced condition would silently not restrict the rule.
        raise S3Error("MalformedXML")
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
    """Return the text of a prefix.

    Reject child elements, because the resulting empty prefix would match every object.
    """
    prefix_node = node.one("Prefix")
    if prefix_node is not None and prefix_node.children:
        raise S3Error("MalformedXML")
    return None if prefix_node is None else prefix_node.text


def _filter(node: Node) -> _Filter:
    """Parse a filter's single condition, or the conditions within `<And>`."""
    # A filter with bare text would match every object.
    if len(node.children) > 1 or node.text.strip():
        raise S3Error("MalformedXML")
    both = node.one("And")
    if both is not None and len(both.children) < 2:
        raise S3Error("MalformedXML")
    source = node if both is None else both
    allowed_elements = {"Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"}
    if any(child.name not in allowed_elements for child in source.children):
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
    """Parse a number of days, or return 0 if it is absent."""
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
    if len(node.children) != 1:  # Exactly one of days, a date or the delete marker flag.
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
        parsed = dt.datetime.fromisoformat(text)
    except ValueError:
        raise S3Error("MalformedXML") from None
    if "-" not in text:  # ISO 8601 allows compact forms, but S3 does not.
        raise S3Error("MalformedXML")
    seconds = (parsed if parsed.tzinfo else parsed.replace(tzinfo=dt.UTC)).timestamp()
    if seconds % 86_400 or seconds <= 0:
        raise S3Error("InvalidArgument", "'Date' must be at midnight GMT")
    # A time zone offset can cause this, and the date could not be rendered.
    if seconds >= YEAR_10000_S:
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
    """Return the rule with its transitions added.

    Raise InvalidStorageClass for an unsupported class.
    """
    current = tuple(_transition(child) for child in node.all(TRANSITION))
    older = tuple(_noncurrent_transition(child) for child in node.all(NONCURRENT_TRANSITION))
    for name, transitions, end in (
        (TRANSITION, current, rule.days),
        (NONCURRENT_TRANSITION, older, rule.noncurrent_days),
    ):
        if len({transition.storage_class for transition in transitions}) < len(transitions):
            text = f"'StorageClass' must be different for '{name}' actions in same 'Rule'"
            raise S3Error("InvalidRequest", text)
        if end and any(transition.days >= end for transition in transitions):
            text = f"Days in the Expiration action must be greater than those in the {name} action"
            raise S3Error("InvalidArgument", text)
    is_dated = {bool(transition.date_us) for transition in current}
    if rule.days or rule.date_us:
        is_dated.add(bool(rule.date_us))
    if len(is_dated) > 1:
        text = (
            "Found mixed 'Date' and 'Days' based Expiration and Transition actions in "
            "lifecycle rule"
        )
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
    """Render rules as a `<LifecycleConfiguration>` document."""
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
    parts += [_rendered_transition(transition) for transition in rule.transitions]
    for transition in rule.noncurrent_transitions:
        newer = element("NewerNoncurrentVersions", transition.kept) if transition.kept else ""
        fields = element("NoncurrentDays", transition.days) + newer
        fields += element("StorageClass", transition.storage_class)
        parts.append(f"<{NONCURRENT_TRANSITION}>{fields}</{NONCURRENT_TRANSITION}>")
    if rule.abort_days:
        days = element("DaysAfterInitiation", rule.abort_days)
        parts.append(f"<AbortIncompleteMultipartUpload>{days}</AbortIncompleteMultipartUpload>")
    return f"<Rule>{''.join(parts)}</Rule>"


def _rendered_transition(transition: Transition) -> str:
    when = element("Days", transition.days)
    if transition.date_us:
        when = element("Date", iso_time(transition.date_us // SECOND_US))
    return f"<{TRANSITION}>{when}{element('StorageClass', transition.storage_class)}</{TRANSITION}>"


def _conditions(rule: Rule) -> list[str]:
    tags = [
        f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in rule.tags
    ]
    sizes = {"ObjectSizeGreaterThan": rule.larger_than, "ObjectSizeLessThan": rule.smaller_than}
    limits = [element(name, size) for name, size in sizes.items() if size is not None]
    has_prefix = rule.prefix or rule.blank
    return [*([element("Prefix", rule.prefix)] if has_prefix else []), *tags, *limits]
