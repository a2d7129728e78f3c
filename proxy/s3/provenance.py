"""The request headers that mark a new version as imported or as a replica."""

from __future__ import annotations

import re
from urllib.parse import quote, unquote

from proxy.replication import rules
from proxy.s3.authorization import require_addressed
from proxy.s3.call import Call
from proxy.s3.protocol.errors import S3Error, invalid_argument
from proxy.s3.versioning import parse_version_id
from store.record import Draft, Original

ORIGINAL = b"x-ringstack-original"
HEADERS = frozenset({ORIGINAL, rules.REPLICA_HEADER.encode(), rules.STATUS_HEADER.encode()})
FUTURE_MAX_US = 86_400_000_000
_ORIGINAL = re.compile(r"([0-9]{1,17})/([0-9a-f]{12}|)/([\w.-]{0,128})(?:/(\w+)/(\S*))?", re.ASCII)


def format_original(
    modified_us: int, nonce: str, etag: str, predecessor: tuple[str, str] | None
) -> str:
    """Return the value of ORIGINAL. `store.record.Original` describes the arguments."""
    parts = str(modified_us), nonce, etag, *(predecessor or ())
    return "/".join(quote(part, safe="") for part in parts)


async def requested(call: Call) -> Draft | None:
    """Return the attributes, the ETag and the original that a write requests, if any.

    Raises:
        S3Error: AccessDenied, InvalidArgument, or NotImplemented during an upgrade.
    """
    if HEADERS.isdisjoint(call.headers):
        return None
    # The holder of a presigned URL could add an unsigned header.
    if b"authorization" not in call.headers:
        raise S3Error("AccessDenied", "Imports and replicas need an Authorization header.")
    draft = Draft("", {})
    if (
        rules.REPLICA_HEADER.encode() in call.headers
        or call.header(rules.STATUS_HEADER.encode()) == "REPLICA"
    ):
        # Otherwise any writer could exempt its objects from replication.
        action = "s3:ReplicateDelete" if call.method == "DELETE" else "s3:ReplicateObject"
        await require_addressed(call, action)
        draft.attributes[rules.REPLICA] = "true"
    if (text := call.header(ORIGINAL)) is None:
        return draft
    if not call.identity.admin:
        raise S3Error("AccessDenied", "Only an administrator can set the modification time.")
    if not call.is_format_active(rules.SHARED_FORMAT):
        raise S3Error("NotImplemented", "An import requires that all nodes are upgraded.")
    match = _ORIGINAL.fullmatch(text)
    if match is None or int(match[1]) > call.env.wall_us() + FUTURE_MAX_US:
        raise invalid_argument(ORIGINAL.decode(), text, "The original's time or ETag is invalid.")
    predecessor = (parse_version_id(match[4]), unquote(match[5])) if match[4] else None
    original = Original(int(match[1]), bytes.fromhex(match[2]), predecessor)
    return draft._replace(etag=match[3] or None, original=original)


def applied(draft: Draft, provenance: Draft | None) -> Draft:
    """Return the draft of a new version with the result of `requested`."""
    if provenance is None:
        return draft
    return draft._replace(
        attributes=draft.attributes | provenance.attributes,
        etag=provenance.etag or draft.etag,
        original=provenance.original,
    )
