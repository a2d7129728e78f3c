"""The messages of the Amazon S3 User Guide, "Event message structure". Pure."""

from __future__ import annotations

from base64 import b64encode
from datetime import UTC, datetime
from typing import NamedTuple
from urllib.parse import quote_plus

import msgspec

from proxy.access.principal import canonical_id
from store.record import ObjectName, ObjectRecord


class Event(NamedTuple):
    """A change of an object.

    Attributes:
        order_us: A time that grows with each change of the key, and becomes the `sequencer`.
        record: The created object, or None for a removal.
        version_id: The affected version, with b"" for the null version. None without versioning.
    """

    name: str
    order_us: int
    record: ObjectRecord | None = None
    version_id: bytes | None = None


class Origin(NamedTuple):
    """The request that caused an event. `user_id` is empty if the request had no user."""

    time_us: int
    region: str
    request_id: str
    user_id: str
    address: str


def event_of(name: str, record: ObjectRecord) -> Event:
    """Return the event for a new object or delete marker."""
    version_id = None if record.versions is None else record.version_id
    return Event(name, record.modified_us, None if record.is_marker else record, version_id)


def bucket_arn(bucket: str) -> str:
    """Return a bucket's ARN."""
    return f"arn:aws:s3:::{bucket}"


def render_event(event: Event, where: ObjectName, rule_id: str, origin: Origin) -> str:
    """Return the message for one event."""
    subject: dict[str, str | int] = {"key": quote_plus(where.name, safe="/")}
    if event.record is not None:
        # The stored entity tag of a Swift manifest or link has parameters after a semicolon.
        subject |= {"size": event.record.size, "eTag": event.record.etag.partition(";")[0]}
    if event.version_id is not None:
        subject["versionId"] = event.version_id.hex() or "null"
    subject["sequencer"] = f"{event.order_us:018X}"
    record = {
        "eventVersion": "2.1",
        "eventSource": "aws:s3",
        "awsRegion": origin.region,
        "eventTime": _format_time(origin.time_us),
        "eventName": event.name,
        "userIdentity": {"principalId": f"AWS:{origin.user_id}" if origin.user_id else "Anonymous"},
        "requestParameters": {"sourceIPAddress": origin.address},
        "responseElements": {"x-amz-request-id": origin.request_id, "x-amz-id-2": _host_id(origin)},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": rule_id,
            "bucket": {
                "name": where.container,
                "ownerIdentity": {"principalId": canonical_id(where.account)},
                "arn": bucket_arn(where.container),
            },
            "object": subject,
        },
    }
    return msgspec.json.encode({"Records": [record]}).decode()


def render_test_event(bucket: str, origin: Origin) -> str:
    """Return the message that validates a destination."""
    message = {
        "Service": "Amazon S3",
        "Event": "s3:TestEvent",
        "Time": _format_time(origin.time_us),
        "Bucket": bucket,
        "RequestId": origin.request_id,
        "HostId": _host_id(origin),
    }
    return msgspec.json.encode(message).decode()


def _host_id(origin: Origin) -> str:
    return b64encode(origin.request_id.encode()).decode()


def _format_time(time_us: int) -> str:
    seconds, microseconds = divmod(time_us, 1_000_000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{microseconds // 1000:03}Z"
