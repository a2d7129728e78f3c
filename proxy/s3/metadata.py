"""What S3 keeps with an object, between request headers, attributes and response headers.

User metadata is `meta:<name>`, standard headers `header:<name>` (both shared with the other dialect),
tags and checksums are `s3:`. Headers whose function is not built are refused, never ignored.
"""

from __future__ import annotations

from collections.abc import Mapping

from core.http.server import header_text, is_header_name
from proxy.s3 import storage_class, tagging
from proxy.s3.errors import S3Error, invalid_argument, not_implemented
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
REDIRECT = "s3:website-redirect"  # where the website of the bucket leads from this object
REDIRECT_HEADER = "x-amz-website-redirect-location"
REDIRECT_BYTES_MAX = 2048
_META = b"x-amz-meta-"
_KEPT = {
    b"cache-control": "header:cache-control",
    b"content-disposition": "header:content-disposition",
    b"content-encoding": "header:content-encoding",
    b"content-language": "header:content-language",
    b"expires": "header:expires",
}
_SHOWN = {
    "header:cache-control": "Cache-Control",
    "header:content-disposition": "Content-Disposition",
    "header:content-encoding": "Content-Encoding",
    "header:content-language": "Content-Language",
    "header:expires": "Expires",
    STORAGE_CLASS: storage_class.HEADER,
}


def check_supported(headers: Mapping[bytes, bytes]) -> None:
    """Raise NotImplemented when a header asks for a function that does not exist here."""
    if not UNSUPPORTED_HEADERS.isdisjoint(headers):
        name = next(name for name in headers if name in UNSUPPORTED_HEADERS)
        raise not_implemented(name.decode())


def content_type(headers: Mapping[bytes, bytes]) -> str:
    """Content-Type of a new object."""
    value = headers.get(b"content-type")
    return header_text(value) if value else DEFAULT_TYPE


def attributes(headers: Mapping[bytes, bytes], *, tags: bool = True) -> dict[str, str]:
    """What a new object keeps of its request. `tags`: take x-amz-tagging too.

    Raises MetadataTooLarge, InvalidStorageClass, InvalidTag, InvalidRedirectLocation.
    """
    result = storage_class.asked(headers)
    meta_bytes = 0
    for name, value in headers.items():
        if name.startswith(_META):
            _check_name(header_text(name))
            meta_bytes += len(name) - len(_META) + len(value)
            result["meta:" + header_text(name[len(_META) :])] = header_text(value)
        elif name in _KEPT:
            result[_KEPT[name]] = header_text(value)
    if meta_bytes > METADATA_BYTES_MAX:
        raise S3Error(
            "MetadataTooLarge",
            fields=(("Size", str(meta_bytes)), ("MaxSizeAllowed", str(METADATA_BYTES_MAX))),
        )
    if "header:content-encoding" in result:
        _strip_transfer(result)
    redirect = headers.get(REDIRECT_HEADER.encode())
    if redirect is not None:
        result[REDIRECT] = _redirect(redirect)
    if tags and b"x-amz-tagging" in headers:
        kept = tagging.of_header(header_text(headers[b"x-amz-tagging"]))
        if kept:
            result[tagging.ATTRIBUTE] = kept
    return result


def _redirect(value: bytes) -> str:
    text = header_text(value)
    if len(value) > REDIRECT_BYTES_MAX or not text.startswith(("/", "http://", "https://")):
        raise S3Error("InvalidRedirectLocation")
    return text


def _check_name(name: str) -> None:
    """Names in signed queries and forms are any text, and have to leave as headers. Raises InvalidArgument."""
    if not is_header_name(name):
        raise invalid_argument(name, "", "Header name cannot be represented.")


def _strip_transfer(result: dict[str, str]) -> None:
    """`aws-chunked` is how the body travelled, not how it is encoded."""
    given = result.pop("header:content-encoding")
    encodings = [part.strip() for part in given.split(",")]
    kept = [part for part in encodings if part and part.lower() != "aws-chunked"]
    if kept:
        result["header:content-encoding"] = given if kept == encodings else ",".join(kept)


def is_described(key: str) -> bool:
    """True for attributes that MetadataDirective governs."""
    return key.startswith(("meta:", "header:"))


def response_headers(record: ObjectRecord) -> list[tuple[str, str]]:
    """The headers of a GET or HEAD that come from the record's attributes."""
    result = [("Content-Type", record.content_type)]
    for key, value in record.attributes.items():
        if key.startswith("meta:"):
            result.append(("x-amz-meta-" + key[5:], value))
        elif key in _SHOWN:
            result.append((_SHOWN[key], value))
        elif key == REDIRECT:
            result.append((REDIRECT_HEADER, value))
    return result


def redraft(record: ObjectRecord, attributes: dict[str, str]) -> Draft:
    """The record as it is, with other attributes."""
    return Draft(
        record.content_type,
        attributes,
        record.expires_s,
        etag=record.etag,
        size=record.size,
        parts=record.parts,
    )
