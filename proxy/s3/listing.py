"""ListObjects and ListObjectsV2, which return pages of a bucket's keys."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from core.aws.principal import canonical_id
from core.http.server import Response
from proxy.s3.call import Call, xml_date, xml_response
from proxy.s3.protocol.continuation_token import decode_token, encode_token
from proxy.s3.protocol.errors import invalid_argument
from proxy.s3.protocol.xml import document, element, escape, optional, url_encoded
from proxy.s3.storage_class import STANDARD
from store.record import ListQuery, ObjectPage, Summary

KEYS_MAX = 1000


class NameEncoder(NamedTuple):
    """The encoding of names in a listing: plain, or URL-encoded on request."""

    encoding: str
    name: Callable[[str], str]

    def element(self, tag: str, name: str) -> str:
        """Return an element that contains an encoded name."""
        return f"<{tag}>{self.name(name)}</{tag}>"

    def optional(self, tag: str, name: str | None) -> str:
        """Return the element, or "" if the name is empty."""
        return self.element(tag, name) if name else ""

    @property
    def encoding_element(self) -> str:
        """The `<EncodingType>` element, if the client requested an encoding."""
        return element("EncodingType", self.encoding) if self.encoding else ""


def name_encoder_of(query: Mapping[str, str]) -> NameEncoder:
    """Return the requested name encoding, or raise InvalidArgument."""
    encoding = query.get("encoding-type", "")
    if encoding not in {"", "url"}:
        raise invalid_argument(
            "encoding-type", encoding, "Invalid Encoding Method specified in Request"
        )
    return NameEncoder(encoding, url_encoded if encoding else escape)


def limit_of(query: Mapping[str, str], name: str) -> int:
    """Return the page size in the query parameter `name`, from 0 to 1000.

    A missing or larger value gives 1000. Raise InvalidArgument if the value is invalid.
    """
    text = query.get(name)
    if not text:
        return KEYS_MAX
    if text.isascii() and text.isdigit() and len(text) <= 10 and int(text) < 2**31:
        return min(int(text), KEYS_MAX)
    raise invalid_argument(name, text, f"Provided {name} not an integer or within integer range")


async def _page(call: Call, marker: str, limit: int) -> ObjectPage:
    query = ListQuery(
        prefix=call.query.get("prefix", ""),
        delimiter=call.query.get("delimiter", ""),
        marker=marker,
        limit=limit,
    )
    if not limit:
        await call.store.get_container(call.account, call.bucket)
        return ObjectPage([], truncated=False)
    return await call.store.list_objects(call.account, call.bucket, query)


def _render_owner(call: Call) -> str:
    name = call.identity.user if call.identity.account == call.account else ""
    owner_xml = element("ID", canonical_id(call.account)) + optional("DisplayName", name)
    return f"<Owner>{owner_xml}</Owner>"


def _contents(
    page: ObjectPage, encoder: NameEncoder, row: Callable[[str, Summary], str], *variant: str
) -> str:
    """Render a page's keys, followed by its common prefixes, as XML.

    The result is cached with the page. The name encoding and `variant` form the cache key, so
    `variant` must distinguish different `row` formats.
    """
    memo = {} if page.memo is None else page.memo
    key = ("s3", encoder.encoding, *variant)
    cached: str | None = memo.get(key)
    if cached is None:
        cached = memo[key] = _render_page(page, encoder, row)
    return cached


def _render_page(page: ObjectPage, encoder: NameEncoder, row: Callable[[str, Summary], str]) -> str:
    keys = [row(encoder.name(name), summary) for name, summary in page.rows if summary is not None]
    prefixes = [
        f"<CommonPrefixes><Prefix>{encoder.name(name)}</Prefix></CommonPrefixes>"
        for name, summary in page.rows
        if summary is None
    ]
    return "".join(keys + prefixes)


def _render_summary(summary: Summary) -> str:
    return (
        f"<LastModified>{xml_date(summary.modified_us)}</LastModified>"
        f"<ETag>&quot;{escape(summary.etag)}&quot;</ETag><Size>{summary.size}</Size>"
    )


def _boolean(value: object) -> str:
    return "true" if value else "false"


async def list_objects(call: Call) -> Response:
    """Handle ListObjects (version 1). As in S3, NextMarker requires a delimiter."""
    query = call.query
    encoder = name_encoder_of(query)
    limit = limit_of(query, "max-keys")
    marker = query.get("marker", "")
    delimiter = query.get("delimiter", "")
    page = await _page(call, marker, limit)
    owner = _render_owner(call)

    def row(key: str, summary: Summary) -> str:
        return (
            f"<Contents><Key>{key}</Key>{_render_summary(summary)}{owner}"
            f"<StorageClass>{summary.storage_class or STANDARD}</StorageClass></Contents>"
        )

    next_marker = page.rows[-1].name if page.truncated and delimiter and page.rows else None
    return xml_response(
        document(
            "ListBucketResult",
            element("Name", call.bucket),
            encoder.element("Prefix", query.get("prefix", "")),
            encoder.element("Marker", marker),
            encoder.optional("NextMarker", next_marker),
            element("MaxKeys", limit),
            encoder.optional("Delimiter", delimiter),
            element("IsTruncated", _boolean(page.truncated)),
            encoder.encoding_element,
            _contents(page, encoder, row, "v1", owner),
        )
    )


async def list_objects_v2(call: Call) -> Response:
    """Handle ListObjectsV2."""
    query = call.query
    encoder = name_encoder_of(query)
    limit = limit_of(query, "max-keys")
    token = query.get("continuation-token")
    start_after = query.get("start-after", "")
    marker = start_after if token is None else decode_token(token)
    page = await _page(call, marker, limit)
    owner = _render_owner(call) if query.get("fetch-owner") == "true" else ""

    def row(key: str, summary: Summary) -> str:
        return (
            f"<Contents><Key>{key}</Key>{_render_summary(summary)}{owner}"
            f"<StorageClass>{summary.storage_class or STANDARD}</StorageClass></Contents>"
        )

    next_token_xml = ""
    if page.truncated and page.rows:
        next_token_xml = element("NextContinuationToken", encode_token(page.rows[-1].name))
    return xml_response(
        document(
            "ListBucketResult",
            element("Name", call.bucket),
            encoder.element("Prefix", query.get("prefix", "")),
            "" if token is None else element("ContinuationToken", token),
            next_token_xml,
            encoder.optional("StartAfter", start_after),
            element("KeyCount", len(page.rows)),
            element("MaxKeys", limit),
            encoder.optional("Delimiter", query.get("delimiter")),
            element("IsTruncated", _boolean(page.truncated)),
            encoder.encoding_element,
            _contents(page, encoder, row, "v2", owner),
        )
    )
