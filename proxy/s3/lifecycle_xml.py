"""The `<LifecycleConfiguration>` XML document: parsing, validation and rendering. Pure.

Reference: Amazon S3 User Guide, "Managing the lifecycle of objects".
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from proxy.s3 import storage_class
from proxy.s3.lifecycle import SECOND_US, Rule, Transition
from proxy.s3.protocol import tagging
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.xml import Node, document, element
from proxy.s3.sigv4 import iso_time

RULES_MAX = 1000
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


class _Filter(NamedTuple):
    prefix: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    larger_than: int | None = None
    smaller_than: int | None = None
    blank: bool = False


def parse_document(node: Node, new_ids: Iterable[str]) -> tuple[Rule, ...]:
    """Parse a `<LifecycleConfiguration>`, raising S3Error as Amazon documents.

    `new_ids` supplies IDs for rules that have none.
    """
    rule_nodes = node.all("Rule")
    if not rule_nodes or len(rule_nodes) != len(node.children):
        raise S3Error("MalformedXML")
    if len(rule_nodes) > RULES_MAX:
        raise S3Error("InvalidRequest", f"There cannot be more than {RULES_MAX} rules.")
    rules = tuple(
        _parse_rule(rule_node, new_id)
        for rule_node, new_id in zip(rule_nodes, new_ids, strict=False)
    )
    if len({rule.id for rule in rules}) < len(rules):
        text = "Rule ID must be unique. Found same ID for more than one rule"
        raise S3Error("InvalidArgument", text)
    return rules


def _parse_rule(node: Node, new_id: str) -> Rule:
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
    prefix, condition = _parse_prefix(node), node.one("Filter")
    if (prefix is None) == (condition is None):
        raise S3Error("MalformedXML")
    rule_filter = _Filter(prefix or "") if condition is None else _parse_filter(condition)
    if len(rule_filter.prefix) > PREFIX_CHARS_MAX:
        raise S3Error("InvalidRequest", "The maximum size of a prefix is 1024.")
    if not any(child.name in ACTIONS for child in node.children):
        text = "At least one action needs to be specified in a rule."
        raise S3Error("InvalidRequest", text)
    rule = Rule(
        name,
        status == "Enabled",
        **rule_filter._asdict(),
        abort_days=_parse_abort_days(node, rule_filter),
        plain=condition is None,
    )
    rule = _with_noncurrent(_with_expiration(rule, node.one("Expiration")), node)
    if rule.markers is not None and rule.tags:
        raise S3Error("InvalidRequest", "ExpiredObjectDeleteMarker cannot be specified with Tags.")
    return _with_transitions(rule, node)


def _parse_prefix(node: Node) -> str | None:
    """Return the text of a prefix.

    Reject child elements, because the resulting empty prefix would match every object.
    """
    prefix_node = node.one("Prefix")
    if prefix_node is not None and prefix_node.children:
        raise S3Error("MalformedXML")
    return None if prefix_node is None else prefix_node.text


def _parse_filter(node: Node) -> _Filter:
    """Parse a filter's single condition, or the conditions within `<And>`."""
    # A filter with bare text would match every object.
    if len(node.children) > 1 or node.text.strip():
        raise S3Error("MalformedXML")
    and_node = node.one("And")
    if and_node is not None and len(and_node.children) < 2:
        raise S3Error("MalformedXML")
    source = node if and_node is None else and_node
    allowed_elements = {"Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"}
    if any(child.name not in allowed_elements for child in source.children):
        raise S3Error("MalformedXML")
    tags = []
    for tag in source.all("Tag"):
        key, value = tag.only("Key", "Value").value("Key"), tag.value("Value")
        if key is None or value is None:
            raise S3Error("MalformedXML")
        tags.append((key, value))
    larger_than, smaller_than = (
        source.number("ObjectSizeGreaterThan"),
        source.number("ObjectSizeLessThan"),
    )
    if larger_than is not None and smaller_than is not None and smaller_than <= larger_than + 1:
        text = "'ObjectSizeLessThan' has to be a value greater than 'ObjectSizeGreaterThan'."
        raise S3Error("InvalidRequest", text)
    valid_tags = tuple(tagging.validate(tags, tagging.OBJECT_TAGS_MAX))
    prefix = _parse_prefix(source)
    return _Filter(prefix or "", valid_tags, larger_than, smaller_than, blank=prefix == "")


def _parse_days(node: Node, name: str, action: str, minimum: int = 1) -> int:
    """Parse a number of days, or return 0 if it is absent."""
    text = node.value(name)
    if text is None:
        return 0
    text = text.strip()
    number = int(text) if text.isascii() and text.isdigit() and len(text) < 11 else -1
    if not minimum <= number < DAYS_MAX:
        kind = "a positive integer" if minimum == 1 else f"greater than or equal to {minimum}"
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
    days = _parse_days(node, "Days", "Expiration")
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
    # A time zone offset can move a date into the year 10000, which cannot be rendered.
    if seconds >= YEAR_10000_S:
        raise S3Error("MalformedXML")
    return int(seconds) * SECOND_US


def _with_noncurrent(rule: Rule, parent: Node) -> Rule:
    node = parent.one("NoncurrentVersionExpiration")
    if node is None:
        return rule
    action = "NoncurrentVersionExpiration"
    node.only("NoncurrentDays", "NewerNoncurrentVersions")
    days, newer = (
        _parse_days(node, "NoncurrentDays", action),
        node.number("NewerNoncurrentVersions"),
    )
    if not days:
        raise S3Error("MalformedXML")
    return replace(rule, noncurrent_days=days, noncurrent_kept=newer or 0)


def _with_transitions(rule: Rule, node: Node) -> Rule:
    """Return the rule with its transitions added.

    Raise InvalidStorageClass for an unsupported class.
    """
    current = tuple(_parse_transition(child) for child in node.all(TRANSITION))
    noncurrent = tuple(_noncurrent_transition(child) for child in node.all(NONCURRENT_TRANSITION))
    for name, transitions, end in (
        (TRANSITION, current, rule.days),
        (NONCURRENT_TRANSITION, noncurrent, rule.noncurrent_days),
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
    return replace(rule, transitions=current, noncurrent_transitions=noncurrent)


def _parse_transition(node: Node) -> Transition:
    name = _parse_class(node.only("Days", "Date", "StorageClass"))
    date, days = node.value("Date"), node.value("Days")
    if (date is None) == (days is None):
        raise S3Error("MalformedXML")
    if date is not None:
        return Transition(name, date_us=_date_us(date.strip()))
    return Transition(name, _parse_days(node, "Days", TRANSITION, _days_min(name)))


def _noncurrent_transition(node: Node) -> Transition:
    name = _parse_class(node.only("NoncurrentDays", "NewerNoncurrentVersions", "StorageClass"))
    if node.value("NoncurrentDays") is None:
        raise S3Error("MalformedXML")
    days = _parse_days(node, "NoncurrentDays", NONCURRENT_TRANSITION, _days_min(name))
    newer = node.number("NewerNoncurrentVersions")
    if newer is not None and not 0 < newer <= NEWER_MAX:
        text = f"'NewerNoncurrentVersions' must be between 1 and {NEWER_MAX}"
        raise S3Error("InvalidArgument", text)
    return Transition(name, days, kept=newer or 0)


def _parse_class(node: Node) -> str:
    name = node.value("StorageClass")
    if name is None:
        raise S3Error("MalformedXML")
    if name not in storage_class.TRANSITIONS[storage_class.STANDARD]:
        raise storage_class.invalid(name)
    return name


def _days_min(name: str) -> int:
    return INFREQUENT_DAYS_MIN if name in INFREQUENT else 0


def _parse_abort_days(rule: Node, rule_filter: _Filter) -> int:
    node = rule.one("AbortIncompleteMultipartUpload")
    if node is None:
        return 0
    if rule_filter.tags:
        text = "AbortIncompleteMultipartUpload cannot be specified with Tags."
        raise S3Error("InvalidRequest", text)
    if rule_filter.larger_than is not None or rule_filter.smaller_than is not None:
        text = "AbortIncompleteMultipartUpload cannot be specified with Object Size."
        raise S3Error("InvalidRequest", text)
    days = _parse_days(node, "DaysAfterInitiation", "AbortIncompleteMultipartUpload")
    if not days:
        raise S3Error("MalformedXML")
    return days


def render(rules: Iterable[Rule]) -> bytes:
    """Render rules as a `<LifecycleConfiguration>` document."""
    return document("LifecycleConfiguration", *(_render_rule(rule) for rule in rules))


def _render_rule(rule: Rule) -> str:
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
    parts += [_render_transition(transition) for transition in rule.transitions]
    for transition in rule.noncurrent_transitions:
        newer = element("NewerNoncurrentVersions", transition.kept) if transition.kept else ""
        fields = element("NoncurrentDays", transition.days) + newer
        fields += element("StorageClass", transition.storage_class)
        parts.append(f"<{NONCURRENT_TRANSITION}>{fields}</{NONCURRENT_TRANSITION}>")
    if rule.abort_days:
        days = element("DaysAfterInitiation", rule.abort_days)
        parts.append(f"<AbortIncompleteMultipartUpload>{days}</AbortIncompleteMultipartUpload>")
    return f"<Rule>{''.join(parts)}</Rule>"


def _render_transition(transition: Transition) -> str:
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
