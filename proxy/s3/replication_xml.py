"""Validation of a `<ReplicationConfiguration>`. Pure.

A rule with a `Filter` has version 2 of the schema, and a rule with a `Prefix` has version 1.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from proxy.replication.rules import Rule
from proxy.s3 import storage_class
from proxy.s3.protocol import tagging
from proxy.s3.protocol.errors import S3Error, invalid_argument
from proxy.s3.protocol.xml import Node, element

RULES_MAX, DESTINATIONS_MAX, ID_CHARS_MAX = 100, 8, 255
CLASSES = ("", *storage_class.IMMEDIATE, "GLACIER", "DEEP_ARCHIVE")
_BUCKET_ARN = re.compile(r"arn:aws:s3:::([a-z0-9][a-z0-9.-]{2,62})")
_EMPTY = Node("", "", [])


def parse(node: Node, new_id: Callable[[], str]) -> tuple[dict[str, tuple[Rule, ...]], str]:
    """Return the enabled rules of each destination, and the markup to return to clients.

    Raises:
        S3Error: The document is invalid, or requests an unsupported feature.
    """
    nodes = node.only("Role", "Rule").all("Rule")
    if not nodes or node.value("Role") is None:
        raise S3Error("MalformedXML")
    by_name: dict[str, list[Rule]] = {}
    for child in nodes:
        if not child.value("ID"):
            others = [other for other in child.children if other.name != "ID"]
            child.children = [Node("ID", new_id(), []), *others]
        name, rule = _parse_rule(child)
        by_name.setdefault(name, []).extend([rule] if _is_enabled(child) else [])
    if len(nodes) > RULES_MAX or len(by_name) > DESTINATIONS_MAX:
        text = f"A bucket can have at most {RULES_MAX} rules and {DESTINATIONS_MAX} destinations."
        raise S3Error("InvalidRequest", text)
    if len({child.value("ID") for child in nodes}) < len(nodes):
        raise S3Error("InvalidArgument", "Rule Id must be unique")
    priorities = [child.number("Priority") or 0 for child in nodes if child.one("Filter")]
    if len(set(priorities)) < len(priorities):
        raise S3Error("InvalidRequest", "Found duplicate priority.")
    ordered = {
        name: tuple(sorted(enabled, key=lambda rule: -rule.priority))
        for name, enabled in by_name.items()
    }
    return ordered, _markup(node)


def _markup(node: Node) -> str:
    return "".join(
        f"<{child.name}>{_markup(child)}</{child.name}>"
        if child.children
        else element(child.name, child.text)
        for child in node.children
    )


def _is_enabled(node: Node) -> bool:
    if node.value("Status") not in {"Enabled", "Disabled"}:
        raise S3Error("MalformedXML")
    return node.value("Status") == "Enabled"


def _switch(parent: Node, name: str, *, default: bool = False) -> bool:
    node = parent.one(name)
    return default if node is None else _is_enabled(node)


def _parse_rule(node: Node) -> tuple[str, Rule]:
    node.only(
        *("ID", "Priority", "Prefix", "Filter", "Status", "SourceSelectionCriteria"),
        *("ExistingObjectReplication", "Destination", "DeleteMarkerReplication"),
    )
    destination, rule_filter = node.one("Destination"), node.one("Filter")
    if destination is None or (rule_filter and node.one("Prefix")):
        raise S3Error("MalformedXML")
    if len(rule_id := node.value("ID") or "") > ID_CHARS_MAX:
        raise invalid_argument("ID", rule_id, f"ID length exceeds the limit of {ID_CHARS_MAX}")
    criteria = node.one("SourceSelectionCriteria") or _EMPTY
    _check_supported(destination, criteria)
    arn, class_name = destination.value("Bucket") or "", destination.value("StorageClass") or ""
    if not (match := _BUCKET_ARN.fullmatch(arn)):
        raise invalid_argument("Bucket", arn, "Invalid bucket ARN. Use arn:aws:s3:::NAME.")
    if class_name not in CLASSES:
        raise S3Error("InvalidStorageClass")
    encryption = (destination.one("EncryptionConfiguration") or _EMPTY).only("ReplicaKmsKeyID")
    if not (kms_key := encryption.value("ReplicaKmsKeyID") or "").isprintable():
        raise invalid_argument("ReplicaKmsKeyID", kms_key, "Invalid ReplicaKmsKeyID.")
    prefix, tags = _parse_filter(rule_filter) if rule_filter else (node.value("Prefix") or "", ())
    markers = _switch(node, "DeleteMarkerReplication", default=True)
    if rule_filter and not node.one("DeleteMarkerReplication"):
        raise S3Error("InvalidRequest", "DeleteMarkerReplication must be specified with a Filter.")
    if tags and markers:
        text = "Delete marker replication is not supported if any Tag filter is specified."
        raise S3Error("InvalidRequest", text)
    return match[1], Rule(
        node.number("Priority") or 0,
        prefix,
        tuple(tags),
        markers,
        _switch(node, "ExistingObjectReplication"),
        _switch(criteria, "SseKmsEncryptedObjects", default=True),
        class_name,
        kms_key,
    )


def _check_supported(destination: Node, criteria: Node) -> None:
    requested = {
        "Account": destination.one("Account"),
        "AccessControlTranslation": destination.one("AccessControlTranslation"),
        "ReplicationTime": _switch(destination, "ReplicationTime"),
        "ReplicaModifications": _switch(criteria, "ReplicaModifications"),
        "EventThreshold": (destination.one("Metrics") or _EMPTY).one("EventThreshold"),
    }
    for name, is_requested in requested.items():
        if is_requested:
            raise S3Error("NotImplemented", f"Replication does not support {name}.")
    criteria.only("SseKmsEncryptedObjects", "ReplicaModifications")
    destination.only(
        "Bucket", "StorageClass", "EncryptionConfiguration", "Metrics", "ReplicationTime"
    )
    _switch(destination, "Metrics")


def _parse_filter(node: Node) -> tuple[str, tagging.Tags]:
    if len(node.children) > 1:
        raise S3Error("MalformedXML")
    node = (node.one("And") or node).only("Prefix", "Tag")
    tags = tagging.pairs_of(Node("", "", node.all("Tag")))
    return node.value("Prefix") or "", tagging.validate(tags, tagging.OBJECT_TAGS_MAX)
