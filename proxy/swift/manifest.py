"""The client format of SLO manifests (`multipart-manifest=put`, `get&format=raw`). Pure.

The input is a JSON list. An item is {"path", "etag"?, "size_bytes"?, "range"?} or {"data": base64}.
All invalid items are reported in one 400 response, as `Index N: reason`.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from core.api.body import has_too_many_values
from core.decoding import DECODE_ERRORS
from proxy.large_objects import Segment
from proxy.swift.info import MANIFEST_SEGMENTS_MAX
from proxy.swift.protocol import ranges
from proxy.swift.protocol.condition import plain_etag
from proxy.swift.protocol.errors import SwiftError

PATH_KEYS = frozenset({"path", "etag", "size_bytes", "range"})
ITEMS_MAX = 2 * MANIFEST_SEGMENTS_MAX + 1  # Allows inline data around every object.
DATA_KEYS = frozenset({"data"})


class ManifestItem(NamedTuple):
    """A validated manifest item: a `path` split into container and name, or `data`.

    `span` is the requested range, or None.
    """

    path: str
    container: str
    name: str
    etag: str | None
    size: int | None
    span: ranges.Spec | None
    data: bytes


class BadItemError(ValueError):
    """Error for one invalid item, with a message for the client."""


def parse(body: bytes, manifest_location: tuple[str, str]) -> list[ManifestItem]:
    """Parse the manifest being stored at the given (container, object).

    Raises:
        SwiftError: 400 for an invalid manifest, or 413 for too many segments.
    """
    too_many = SwiftError(413, f"Number of segments must be <= {ITEMS_MAX}")
    if has_too_many_values(body):
        raise too_many
    try:
        items = msgspec.json.decode(body)
    except DECODE_ERRORS:
        raise SwiftError(400, "Manifest must be valid JSON.\n") from None
    if not isinstance(items, list):
        raise SwiftError(400, "Manifest must be a list.\n")
    if len(items) > ITEMS_MAX:
        raise too_many
    parsed_items: list[ManifestItem] = []
    problems: list[str] = []
    for index, item in enumerate(items):
        try:
            parsed_items.append(_parse_item(item, manifest_location, last=index == len(items) - 1))
        except BadItemError as error:
            problems.append(f"Index {index}: {error}\n")
    if items and not problems and not any(item.path for item in parsed_items):
        problems.append("Inline data segments require at least one object-backed segment.\n")
    if problems:
        raise SwiftError(400, "".join(problems))
    if sum(1 for item in parsed_items if item.path) > MANIFEST_SEGMENTS_MAX:
        raise SwiftError(
            413, f"Number of object-backed segments must be <= {MANIFEST_SEGMENTS_MAX}"
        )
    return parsed_items


def _parse_item(item: Any, manifest_location: tuple[str, str], *, last: bool) -> ManifestItem:
    if not isinstance(item, dict):
        raise BadItemError("not a JSON object")
    if "data" in item:
        allowed = DATA_KEYS
    elif "path" in item:
        allowed = PATH_KEYS
    else:
        raise BadItemError("expected keys to include one of 'data' or 'path'")
    extra = sorted(key for key in item if key not in allowed)
    if extra:
        names = ", ".join(msgspec.json.encode(key).decode() for key in extra)
        raise BadItemError(f"extraneous keys {names}")
    if "data" in item:
        return ManifestItem("", "", "", None, None, None, _data(item["data"]))
    path = item["path"]
    if not isinstance(path, str):
        raise BadItemError('"path" must be a string')
    etag = item.get("etag")
    if etag is not None and not isinstance(etag, str):
        raise BadItemError('"etag" must be a string or null (if provided)')
    container, slash, name = path.lstrip("/").partition("/")
    if not (container and slash and name.strip("/")):
        raise BadItemError(
            "path does not refer to an object. Path must be of the form /container/object."
        )
    if "\0" in path:
        raise BadItemError("path contains NULL")
    size = _size(item.get("size_bytes"), last=last)
    if (container, name) == manifest_location:
        raise BadItemError("manifest must not include itself as a segment")
    span = _span(item.get("range"), size)
    tag = plain_etag(etag) if etag is not None else None
    return ManifestItem(path, container, name, tag, size, span, b"")


def _data(value: Any) -> bytes:
    try:
        data = base64.b64decode(value, validate=True)
    except (binascii.Error, ValueError, TypeError):
        raise BadItemError("data must be valid base64") from None
    if not data:
        raise BadItemError("too small; each segment must be at least 1 byte.")
    return data


def _size(value: Any, *, last: bool) -> int | None:
    if value is None:
        return None
    try:
        size = int(value)
    except (TypeError, ValueError, OverflowError):
        raise BadItemError("invalid size_bytes") from None
    if size < 0 or (size < 1 and not last):
        raise BadItemError("too small; each segment must be at least 1 byte.")
    return size


def _span(value: Any, size: int | None) -> ranges.Spec | None:
    if not value:
        return None
    specs = ranges.parse(f"bytes={value}") if isinstance(value, str) else None
    if specs is None:
        raise BadItemError("invalid range")
    if len(specs) > 1:
        raise BadItemError("multiple ranges (only one allowed)")
    if size is not None and not ranges.satisfiable(specs, size):
        raise BadItemError("unsatisfiable range")
    return specs[0]


def encode_raw(segments: Sequence[Segment]) -> bytes:
    """Encode a manifest in the format that a client would PUT."""
    items: list[dict[str, Any]] = []
    for segment in segments:
        if segment.data:
            items.append({"data": segment.data})
            continue
        item: dict[str, Any] = {"etag": segment.etag, "path": segment.name}
        if segment.span:
            item["range"] = segment.span
        item["size_bytes"] = segment.size
        items.append(item)
    return msgspec.json.encode(items)
