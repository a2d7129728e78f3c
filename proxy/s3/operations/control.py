"""Bucket tagging through the S3 Control API, which Terraform's provider tries first.

ListTagsForResource, TagResource and UntagResource are the only implemented operations. S3 Control
requests have their own paths and name an account in a header.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import NamedTuple

from core.http.server import Response
from proxy.s3.call import Call, xml_response
from proxy.s3.protocol import tagging
from proxy.s3.protocol.errors import S3Error, invalid_argument, not_implemented
from proxy.s3.protocol.route import Target, percent_decode
from proxy.s3.protocol.xml import document, element

ACCOUNT_HEADER = b"x-amz-account-id"
_TAGS = "/v20180820/tags/"
_BUCKET = re.compile(r"arn:aws:s3:(?:[a-z0-9-]*:[0-9A-Za-z]*:bucket/|::)([^/:]+)\Z")


Pairs = Sequence[tuple[str, str]]


class Operation(NamedTuple):
    """An S3 Control operation. `action` is the S3 operation with the same permission."""

    action: str
    handle: Callable[[Call, Pairs], Awaitable[Response]]


def is_control_request(path: str, headers: Mapping[bytes, bytes]) -> bool:
    """Return True for an S3 Control request, as opposed to a bucket named v20180820."""
    return ACCOUNT_HEADER in headers and path.startswith("/v20180820/")


def operation_of(method: str, path: str) -> tuple[Operation, Target]:
    """Return a request's operation and bucket.

    Raises:
        S3Error: NotImplemented or InvalidRequest.
    """
    if not path.startswith(_TAGS) or method not in OPERATIONS:
        raise not_implemented(path.split("/")[2])
    match = _BUCKET.match(percent_decode(path.removeprefix(_TAGS)))
    if match is None:
        raise S3Error("InvalidRequest", "Only bucket ARNs can be tagged: arn:aws:s3:::NAME.")
    return OPERATIONS[method], Target(match[1], "")


async def list_tags(call: Call, pairs: Pairs) -> Response:
    """Handle ListTagsForResource. A bucket without tags returns an empty list."""
    del pairs
    tags = "".join(
        f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>"
        for key, value in tagging.decode(await _load_tags(call))
    )
    return xml_response(document("ListTagsForResourceResult", f"<Tags>{tags}</Tags>"))


async def tag_resource(call: Call, pairs: Pairs) -> Response:
    """Handle TagResource. Existing tags with other keys are preserved."""
    del pairs
    node = (await call.read_document("TagResourceRequest")).only("Tags").one("Tags")
    if node is None:
        raise S3Error("MalformedXML")
    new_tags = dict(tagging.pairs_of(node))
    await _save_tags(call, {**dict(tagging.decode(await _load_tags(call))), **new_tags})
    return Response(204)


async def untag_resource(call: Call, pairs: Pairs) -> Response:
    """Handle UntagResource. Unknown keys are ignored."""
    removed_keys = {value for name, value in pairs if name == "tagKeys"}
    if not removed_keys:
        raise invalid_argument("tagKeys", "", "At least one tag key must be specified.")
    tags = tagging.decode(await _load_tags(call))
    await _save_tags(call, {key: value for key, value in tags if key not in removed_keys})
    return Response(204)


async def _load_tags(call: Call) -> str:
    record = await call.store.get_container(call.account, call.bucket)
    return record.attributes.get(tagging.ATTRIBUTE, "")


async def _save_tags(call: Call, tags: Mapping[str, str]) -> None:
    encoded_tags = tagging.encode(tagging.validate(list(tags.items()), tagging.BUCKET_TAGS_MAX))
    await call.store.update_container(
        call.account, call.bucket, {tagging.ATTRIBUTE: encoded_tags or None}
    )


OPERATIONS = {
    "GET": Operation("GetBucketTagging", list_tags),
    "POST": Operation("PutBucketTagging", tag_resource),
    "DELETE": Operation("DeleteBucketTagging", untag_resource),
}
