"""A bucket's replication rules, and the replication state in each of its versions. Pure.

A version has one attribute for each destination. The commit of the version sets it to PENDING, so
the remaining work is recorded in the versions. A backlog only names keys to examine.

Reference: Amazon S3 User Guide, "Replication configuration file elements".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import parse_qsl

import msgspec
import xxhash
from msgspec.structs import replace

from proxy.encryption.envelope import KMS, envelope_of
from store import object_lock
from store.changes.backlog import REPLICATION
from store.history.versions import TAGS
from store.pending_changes import ObjectChange, Selection
from store.record import ObjectName, ObjectRecord

SHARED_FORMAT = 6  # An older proxy would accept writes without recording them.
# Attributes of a bucket. The second one describes the first FAILED version since the last scan.
ATTRIBUTE, FAILURE = "s3:replication", "s3:replication-failure"
# Attributes of a version. The destination's ID follows the prefix.
REPLICA, STATE_PREFIX = "s3:replica", "s3:replica:"
PENDING, COMPLETED, FAILED = "PENDING", "COMPLETED", "FAILED"
STATUS_HEADER, REPLICA_HEADER = "x-amz-replication-status", "x-ringstack-replica"
ALL_VERSIONS = b"*"  # A change's payload is this value or a version ID.


class Rule(msgspec.Struct, frozen=True, omit_defaults=True):
    """One enabled rule. The flags select delete markers, existing objects and SSE-KMS objects."""

    priority: int = 0
    prefix: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    markers: bool = False
    existing: bool = False
    kms: bool = True
    storage_class: str = ""
    kms_key: str = ""


class Destination(msgspec.Struct, frozen=True):
    """A target of the project or one of its buckets, with its rules in descending priority.

    `id` is random, so that nothing from an earlier configuration or bucket applies.
    """

    id: str
    name: str
    is_target: bool
    rules: tuple[Rule, ...]

    @property
    def attribute(self) -> str:
        """The attribute that holds a version's `State` for this destination."""
        return STATE_PREFIX + self.id

    @property
    def label(self) -> str:
        """The destination in the address of its backlog."""
        return f"{self.name} ({self.id})"


class Configuration(msgspec.Struct, frozen=True):
    """The value of ATTRIBUTE. `markup` is the content of the document that S3 returns."""

    destinations: tuple[Destination, ...] = ()
    markup: str = ""


class State(NamedTuple):
    """The status of a version, the digests of its last copy, and that copy's version ID."""

    status: str = ""
    content: str = ""
    mutable: str = ""
    version_id: str = ""

    def encode(self) -> str:
        """Return the value of the attribute."""
        return " ".join(self).rstrip()


class Step(Enum):
    """The work that a version needs."""

    COPY = auto()
    UPDATE = auto()  # Only tags or locks have changed.


def configuration_of(bucket: Mapping[str, str]) -> Configuration:
    """Return the configuration in a bucket's attributes, which is empty if there is none."""
    return _decode(bucket.get(ATTRIBUTE, "{}"))


@lru_cache(maxsize=128)
def _decode(text: str) -> Configuration:
    return msgspec.json.decode(text, type=Configuration)


def state_of(record: ObjectRecord, destination: Destination) -> State:
    """Return a version's state. Its status is empty if no rule has selected the version."""
    return State(*record.attributes.get(destination.attribute, "").split(" ", 3))


def state_after(record: ObjectRecord, status: str, version_id: str = "") -> State:
    """Return the state after an attempt to copy `record`."""
    attributes = record.attributes
    metadata = sorted(
        item for item in attributes.items() if item[0].startswith(("meta:", "header:"))
    )
    # A Swift POST changes the time, as does an import that replaces the null version.
    content = record.modified_us, record.size, metadata
    mutable = [attributes.get(name) for name in (TAGS, *object_lock.KEYS)]
    return State(status, _digest(content), _digest(mutable), version_id)


def _digest(value: object) -> str:
    return xxhash.xxh3_64_hexdigest(msgspec.msgpack.encode(value))


def rule_for(destination: Destination, key: str, record: ObjectRecord) -> Rule | None:
    """Return the rule that replicates a version, or None. A replica has none, so loops end."""
    attributes = record.attributes
    tags = set(parse_qsl(attributes.get(TAGS, ""), keep_blank_values=True))
    candidates = [rule for rule in destination.rules if key.startswith(rule.prefix)]
    matching = [rule for rule in candidates if tags.issuperset(rule.tags)]
    if destination.attribute in attributes:  # The tags matched when the version was selected.
        matching = matching or candidates
    if REPLICA in attributes or not matching:
        return None
    rule = matching[0]
    if record.is_marker:
        return rule if rule.markers else None
    envelope = None if rule.kms else envelope_of(attributes)
    return None if envelope and envelope.kind == KMS else rule


def step_for(record: ObjectRecord, state: State, *, retries: bool) -> Step | None:
    """Return the next step of a selected version. `retries` applies to a FAILED version."""
    if state.status not in {COMPLETED, FAILED}:
        return Step.COPY
    current = state_after(record, state.status, state.version_id)
    if state == current and not (retries and state.status == FAILED):
        return None
    return Step.UPDATE if state.version_id and state.content == current.content else Step.COPY


def label(bucket: Mapping[str, str], key: str, record: ObjectRecord) -> ObjectRecord:
    """Return a new version with the state PENDING for each destination that selects it."""
    if ATTRIBUTE not in bucket:
        return record
    record = replace(record, attributes=without_states(record.attributes))
    states = {
        destination.attribute: PENDING
        for destination in configuration_of(bucket).destinations
        if rule_for(destination, key, record)
    }
    return replace(record, attributes=record.attributes | states)


def without_states(
    attributes: Mapping[str, str], except_for: Sequence[Destination] = ()
) -> dict[str, str]:
    """Return a version's attributes with only the states of some destinations."""
    state_names = {destination.attribute for destination in except_for}
    return {
        name: value
        for name, value in attributes.items()
        if name in state_names or not name.startswith(STATE_PREFIX)
    }


def select(bucket: Mapping[str, str], _where: ObjectName, change: ObjectChange) -> list[Selection]:
    """Select a change for each destination that needs it. As in S3, removals are not selected."""
    record, previous = change.record, change.previous
    if record is None or (previous and state_after(previous, "") == state_after(record, "")):
        return []
    return [
        Selection(REPLICATION, destination.label, record.version_id)
        for destination in configuration_of(bucket).destinations
        if destination.attribute in record.attributes
        or any(rule.existing for rule in destination.rules if previous)
    ]


def awaits_copy(bucket: Mapping[str, str], key: str, record: ObjectRecord) -> bool:
    """Return True if an enabled rule has yet to copy a version, so that it must not expire."""
    return any(
        state_of(record, destination).status == PENDING and rule_for(destination, key, record)
        for destination in configuration_of(bucket).destinations
    )


def status_headers(bucket: Mapping[str, str], record: ObjectRecord) -> list[tuple[str, str]]:
    """Return `x-amz-replication-status`, which shows the least advanced destination."""
    if REPLICA in record.attributes:
        return [(STATUS_HEADER, "REPLICA")]
    if ATTRIBUTE not in bucket:
        return []
    states = [
        state_of(record, destination) for destination in configuration_of(bucket).destinations
    ]
    statuses = {
        PENDING if step_for(record, state, retries=False) else state.status
        for state in states
        if state.status
    }
    return [(STATUS_HEADER, name) for name in (FAILED, PENDING, COMPLETED) if name in statuses][:1]
