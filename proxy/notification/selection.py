"""The selection of bucket events from the store's changes, while a write is being committed."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from core.observability.request_scope import (
    ACTOR,
    ANONYMOUS_ACTOR,
    current_context,
    current_request_id,
    current_source,
)
from proxy.notification import rules
from proxy.notification.message import Event, Origin
from store.changes.recorder import ChangeRecorder
from store.pending_changes import Kind, ObjectChange, Selection
from store.record import STORAGE_CLASS, ObjectName

CONSUMER = "events"
# Keys of `Request.context`.
EVENT_NAME = "event_name"  # See `name_event`.
BY_LIFECYCLE = "by_lifecycle"  # Present while lifecycle rules are being applied.

_NAMES = {
    Kind.COPY: rules.COPY,
    Kind.COMPOSE: rules.COMPLETE,
    # This is a Swift POST. An S3 client replaces metadata by copying the object onto itself.
    Kind.TOUCH: rules.COPY,
    Kind.MOVE: rules.TRANSITION,
}


def record_events(changes: ChangeRecorder) -> None:
    """Make every write of a store record the events that its bucket's rules select."""
    changes.selectors[rules.ATTRIBUTE] = select


def name_event(event_name: str) -> None:
    """Name the event of the current request's uploads or metadata updates.

    By default, an upload is `ObjectCreated:Put`, and an update has no event.
    """
    current_context()[EVENT_NAME] = event_name


def current_origin() -> Origin:
    """Return the origin of the current request."""
    user_id = current_context().get(ACTOR, ANONYMOUS_ACTOR).user_id
    return Origin(current_request_id(), user_id, current_source())


def select(
    attributes: Mapping[str, str], where: ObjectName, change: ObjectChange
) -> list[Selection]:
    """Return the event for a change if a rule in the bucket's `attributes` matches it."""
    name = _event_name(change)
    rule = rules.select(rules.rules_of(attributes), name, where.name)
    if rule is None:
        return []
    event = Event(
        name, rule.id, rule.project_id, rule.needs_grant, current_origin(), change.version_id
    )
    if change.record is not None and not change.record.is_marker:
        event = msgspec.structs.replace(
            event,
            size=change.record.size,
            # The stored entity tag of a Swift manifest or link has parameters after a semicolon.
            etag=change.record.etag.partition(";")[0],
            storage_class=change.record.attributes.get(STORAGE_CLASS, ""),
        )
    return [Selection(CONSUMER, rule.arn, msgspec.msgpack.encode(event))]


def _event_name(change: ObjectChange) -> str:
    """Return the name of a change's event, or "" if it has none."""
    context = current_context()
    requested: str = context.get(EVENT_NAME, "")
    if change.kind in {Kind.DELETE, Kind.EXPIRE}:
        is_expiry = change.kind is Kind.EXPIRE or BY_LIFECYCLE in context
        deleted, marker_created = rules.EXPIRATIONS if is_expiry else rules.REMOVED
        return deleted if change.record is None else marker_created
    if change.kind is Kind.PUT:
        return requested if requested in rules.CREATED else rules.PUT
    if change.kind is Kind.UPDATE:
        # Amazon S3 sends no event for a request that leaves an ACL as it was.
        is_new_acl = requested == rules.ACL_PUT and change.record != change.previous
        return requested if is_new_acl or requested in rules.TAGGING else ""
    return _NAMES[change.kind]
