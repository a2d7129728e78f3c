"""Conversion of S3 object metadata between headers and stored attributes.

User metadata is stored as `meta:<name>` and standard headers as `header:<name>`, both shared with
Swift. Tags and checksums use the `s3:` prefix. Headers for unimplemented features are rejected,
never ignored.
"""

from __future__ import annotations

from collections.abc import Mapping

from core.http.server import header_text, is_header_name
from proxy.s3 import storage_class
from proxy.s3.protocol import tagging
from proxy.s3.protocol.errors import S3Error, invalid_argument, not_implemented
from store.record import STORAGE_CLASS, Draft, ObjectRecord

DEFAULT_TYPE = "binary/octet-stream"
METADATA_BYTES_MAX = 2048
UNSUPPORTED_HEADERS = frozenset(
    {
        b"x-amz-object-annotation-directive",
        b"x-amz-object-lock-event-hold",
        b"x-amz-object-lock-event-hold-duration-days",
        b"x-amz-object-lock-event-hold-duration-years",
        b"x-amz-write-offset-bytes",
    }
)
# The target to which the bucket's website redirects this object.
REDIRECT = "s3:website-redirect"
REDIRECT_HEADER = "x-amz-website-redirect-location"
REDIRECT_BYTES_MAX = 2048
_META = b"x-amz-meta-"
_STORED_HEADERS = {
    b"cache-control": "header:cache-control",
    b"content-disposition": "header:content-disposition",
    b"content-encoding": "header:content-encoding",
    b"content-language": "header:content-language",
    b"expires": "header:expires",
}
_RESPONSE_HEADERS = {
    "header:cache-control": "Cache-Control",
    "header:content-disposition": "Content-Disposition",
    "header:content-encoding": "Content-Encoding",
    "header:content-language": "Content-Language",
    "header:expires": "Expires",
    STORAGE_CLASS: storage_class.HEADER,
}


def check_supported(headers: Mapping[bytes, bytes]) -> None:
    """Raise NotImplemented if a header requests an unsupported feature."""
    if not UNSUPPORTED_HEADERS.isdisjoint(headers):
        name = next(name for name in headers if name in UNSUPPORTED_HEADERS)
        raise not_implemented(name.decode())


def content_type(headers: Mapping[bytes, bytes]) -> str:
    """Return the Content-Type for a new object."""
    value = headers.get(b"content-type")
    return header_text(value) if value else DEFAULT_TYPE


def parse_attributes(headers: Mapping[bytes, bytes], *, tags: bool = True) -> dict[str, str]:
    """Return a new object's attributes from its request headers.

    With `tags`, x-amz-tagging is included.

    Raises:
        S3Error: MetadataTooLarge, InvalidStorageClass, InvalidTag or InvalidRedirectLocation.
    """
    result = storage_class.requested_class(headers)
    meta_bytes = 0
    for name, value in headers.items():
        if name.startswith(_META):
            _check_name(header_text(name))
            meta_bytes += len(name) - len(_META) + len(value)
            result["meta:" + header_text(name[len(_META) :])] = header_text(value)
        elif name in _STORED_HEADERS:
            result[_STORED_HEADERS[name]] = header_text(value)
    if meta_bytes > METADATA_BYTES_MAX:
        raise S3Error(
            "MetadataTooLarge",
            fields=(("Size", str(meta_bytes)), ("MaxSizeAllowed", str(METADATA_BYTES_MAX))),
        )
    if "header:content-encoding" in result:
        _strip_aws_chunked(result)
    redirect = headers.get(REDIRECT_HEADER.encode())
    if redirect is not None:
        result[REDIRECT] = _redirect(redirect)
    if tags and b"x-amz-tagging" in headers:
        encoded_tags = tagging.parse_header(header_text(headers[b"x-amz-tagging"]))
        if encoded_tags:
            result[tagging.ATTRIBUTE] = encoded_tags
    return result


def _redirect(value: bytes) -> str:
    text = header_text(value)
    if len(value) > REDIRECT_BYTES_MAX or not text.startswith(("/", "http://", "https://")):
        raise S3Error("InvalidRedirectLocation")
    return text


def _check_name(name: str) -> None:
    """Raise InvalidArgument unless `name` is a valid header name.

    Names from signed queries and forms can be arbitrary strings.
    """
    if not is_header_name(name):
        raise invalid_argument(name, "", "Header name cannot be represented.")


def _strip_aws_chunked(result: dict[str, str]) -> None:
    """Remove `aws-chunked` from Content-Encoding, as it only describes the transfer."""
    original = result.pop("header:content-encoding")
    encodings = [part.strip() for part in original.split(",")]
    remaining = [part for part in encodings if part and part.lower() != "aws-chunked"]
    if remaining:
        result["header:content-encoding"] = (
            original if remaining == encodings else ",".join(remaining)
        )


def is_metadata(key: str) -> bool:
    """Return True for an attribute that MetadataDirective governs."""
    return key.startswith(("meta:", "header:"))


def response_headers(record: ObjectRecord) -> list[tuple[str, str]]:
    """Return the GET and HEAD response headers derived from a record's attributes."""
    result = [("Content-Type", record.content_type)]
    for key, value in record.attributes.items():
        if key.startswith("meta:"):
            result.append(("x-amz-meta-" + key[5:], value))
        elif key in _RESPONSE_HEADERS:
            result.append((_RESPONSE_HEADERS[key], value))
        elif key == REDIRECT:
            result.append((REDIRECT_HEADER, value))
    return result


def redraft(record: ObjectRecord, attributes: dict[str, str]) -> Draft:
    """Return a draft of the same record with different attributes."""
    return Draft(
        record.content_type,
        attributes,
        record.expires_s,
        etag=record.etag,
        size=record.size,
        parts=record.parts,
    )
