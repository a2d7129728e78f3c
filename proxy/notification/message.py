"""The messages of the Amazon S3 User Guide, "Event message structure". Pure."""

from __future__ import annotations

from base64 import b64encode
from datetime import UTC, datetime
from typing import NamedTuple
from urllib.parse import quote_plus

import msgspec

from core.aws.principal import canonical_id
from proxy.notification import rules
from store.changes.backlog import Address, Change

SERVICE = "s3.amazonaws.com"


class Origin(NamedTuple):
    """The request that caused an event. `user_id` is empty if the request had no user."""

    request_id: str
    user_id: str
    address: str


class Event(msgspec.Struct, array_like=True, frozen=True):
    """An event as the change record stores it. `Rule` describes the fields of its rule.

    Attributes:
        version_id: The affected version, with b"" for the null version. None without versioning.
        size: The size of the object in bytes, or None for a removal.
    """

    name: str
    rule_id: str
    project_id: str
    needs_grant: bool
    origin: Origin
    version_id: bytes | None = None
    size: int | None = None
    etag: str = ""
    storage_class: str = ""


def bucket_arn(bucket: str) -> str:
    """Return a bucket's ARN."""
    return f"arn:aws:s3:::{bucket}"


def render_event(event: Event, change: Change, address: Address, region: str) -> str:
    """Return the message for the event that `change` holds."""
    subject: dict[str, str | int] = {"key": quote_plus(change.key, safe="/")}
    if event.size is not None:
        subject |= {"size": event.size, "eTag": event.etag}
    if event.version_id is not None:
        subject["versionId"] = event.version_id.hex() or "null"
    subject["sequencer"] = f"{change.sequence:018X}"
    origin = event.origin
    principal = f"AWS:{origin.user_id}" if origin.user_id else "Anonymous"
    if event.name in {*rules.EXPIRATIONS, rules.TRANSITION}:
        origin, principal = Origin(f"{change.sequence:016X}", "", SERVICE), SERVICE
    record: dict[str, object] = {
        "eventVersion": "2.1" if event.name in {*rules.CREATED, *rules.REMOVED} else "2.3",
        "eventSource": "aws:s3",
        "awsRegion": region,
        "eventTime": _format_time(change.time_us),
        "eventName": event.name,
        "userIdentity": {"principalId": principal},
        "requestParameters": {"sourceIPAddress": origin.address},
        "responseElements": {"x-amz-request-id": origin.request_id, "x-amz-id-2": _host_id(origin)},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": event.rule_id,
            "bucket": {
                "name": address.container,
                "ownerIdentity": {"principalId": canonical_id(address.account)},
                "arn": bucket_arn(address.container),
            },
            "object": subject,
        },
    }
    if event.name == rules.TRANSITION:
        transition = {"destinationStorageClass": event.storage_class}
        record["lifecycleEventData"] = {"transitionEventData": transition}
    return msgspec.json.encode({"Records": [record]}).decode()


def render_test_event(bucket: str, origin: Origin, time_us: int) -> str:
    """Return the message that validates a destination."""
    message = {
        "Service": "Amazon S3",
        "Event": "s3:TestEvent",
        "Time": _format_time(time_us),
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
