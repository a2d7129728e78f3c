"""A bucket's notification rules, and the selection of the rule for an event. Pure.

The rules are those of the Amazon S3 User Guide, "Configuring event notifications using object key
name filtering".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from urllib.parse import unquote_plus

import msgspec

ATTRIBUTE = "s3:notification"
SHARED_FORMAT = 6  # A proxy of an earlier format does not know all event types.

PUT = "ObjectCreated:Put"
POST = "ObjectCreated:Post"
COPY = "ObjectCreated:Copy"
COMPLETE = "ObjectCreated:CompleteMultipartUpload"
DELETE = "ObjectRemoved:Delete"
MARKER_CREATED = "ObjectRemoved:DeleteMarkerCreated"
EXPIRED = "LifecycleExpiration:Delete"
EXPIRY_MARKER_CREATED = "LifecycleExpiration:DeleteMarkerCreated"
TRANSITION = "LifecycleTransition"
TAGGING_PUT = "ObjectTagging:Put"
TAGGING_DELETE = "ObjectTagging:Delete"
ACL_PUT = "ObjectAcl:Put"

CREATED, REMOVED = (PUT, POST, COPY, COMPLETE), (DELETE, MARKER_CREATED)
EXPIRATIONS, TAGGING = (EXPIRED, EXPIRY_MARKER_CREATED), (TAGGING_PUT, TAGGING_DELETE)
_NAMES = (*CREATED, *REMOVED, *EXPIRATIONS, TRANSITION, *TAGGING, ACL_PUT)
# The event names that each event type of a configuration selects.
EVENT_TYPES: Mapping[str, tuple[str, ...]] = {
    "s3:ObjectCreated:*": CREATED,
    "s3:ObjectRemoved:*": REMOVED,
    "s3:LifecycleExpiration:*": EXPIRATIONS,
    "s3:ObjectTagging:*": TAGGING,
    **{f"s3:{name}": (name,) for name in _NAMES},
}


class Rule(msgspec.Struct, frozen=True, omit_defaults=True):
    """One queue or topic configuration.

    Attributes:
        arn: The ARN of an SQS queue or an SNS topic.
        project_id: The project that has the ARN's account number.
        needs_grant: True if the rule's author had no role that allows sending to every queue of the
            bucket's project. The destination's policy must then allow the bucket.
        prefix: The URL-encoded filter value as the client sent it, or None. Likewise `suffix`.
    """

    id: str
    arn: str
    events: tuple[str, ...]
    prefix: str | None = None
    suffix: str | None = None
    project_id: str = ""
    needs_grant: bool = False

    @property
    def service(self) -> str:
        """The destination's service: `sqs` or `sns`."""
        return self.arn.split(":")[2]

    @property
    def account_number(self) -> str:
        """The destination's twelve-digit account number."""
        return self.arn.split(":")[4]

    @property
    def names(self) -> frozenset[str]:
        """The event names that the rule selects."""
        return frozenset(name for event_type in self.events for name in EVENT_TYPES[event_type])

    @property
    def affixes(self) -> tuple[str, str]:
        """The decoded prefix and suffix."""
        return unquote_plus(self.prefix or ""), unquote_plus(self.suffix or "")


def encode_rules(rules: Sequence[Rule]) -> str | None:
    """Return the value of ATTRIBUTE, or None if there are no rules."""
    return msgspec.json.encode(rules).decode() if rules else None


def rules_of(attributes: Mapping[str, str]) -> tuple[Rule, ...]:
    """Return the rules in a container's attributes."""
    return _decode(attributes[ATTRIBUTE]) if ATTRIBUTE in attributes else ()


@lru_cache(maxsize=128)
def _decode(text: str) -> tuple[Rule, ...]:
    return msgspec.json.decode(text, type=tuple[Rule, ...])


def select(rules: Sequence[Rule], event_name: str, key: str) -> Rule | None:
    """Return the rule that matches an event, or None. Rules never overlap."""
    for rule in rules:
        prefix, suffix = rule.affixes
        if key.startswith(prefix) and key.endswith(suffix) and event_name in rule.names:
            return rule
    return None


def overlap(first: Rule, second: Rule) -> bool:
    """Return True if one event can match both rules."""
    (prefix, suffix), (other_prefix, other_suffix) = first.affixes, second.affixes
    return (
        (prefix.startswith(other_prefix) or other_prefix.startswith(prefix))
        and (suffix.endswith(other_suffix) or other_suffix.endswith(suffix))
        and not first.names.isdisjoint(second.names)
    )
