"""Parser for Simple Streams, the image index format that distributions publish. Pure.

An index (`streams/v1/index.json`) lists product files. A product has versions, a version has items,
and one item is the disk.

All input is untrusted. Paths are relative to the mirror's root and must not leave it. Invalid input
raises Refused("BadStream").
"""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import Any, NamedTuple
from urllib.parse import urljoin

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Refused

INDEX, PRODUCTS = "index:1.0", "products:1.0"
CONTENT = "image-downloads"
# Bootable disk types, in order of preference.
DISK_FILE_TYPES = (
    "disk1.img",
    "disk-kvm.img",
    "disk.img",
    "qcow2",
    "uefi1.img",
    "disk.qcow2",
    "vmdk",
    "raw",
)
ROOT = "streams/v1/"


class Disk(NamedTuple):
    """A product's disk image: path, SHA-256 and size in bytes (0 if not stated)."""

    product: str
    version: str
    title: str
    path: str
    sha256: str
    size: int


def parse_document(raw: bytes) -> dict[str, Any]:
    """Parse an index or a product file, or raise Refused."""
    try:
        body = msgspec.json.decode(raw)
    except DECODE_ERRORS:
        raise invalid_document("it is not JSON") from None
    if not isinstance(body, dict) or body.get("format") not in {INDEX, PRODUCTS}:
        raise invalid_document("it is neither an index nor a product list")
    return body


def invalid_document(reason: str) -> Refused:
    """Return the error for an invalid Simple Streams document."""
    return Refused("BadStream", f"invalid Simple Streams document: {reason}")


def root_of(url: str) -> str:
    """Return the root URL of a document's mirror, which its paths are relative to."""
    before, separator, _ = url.rpartition(ROOT)
    return before if separator else urljoin(url, ".")


def product_files(index: dict[str, Any]) -> list[str]:
    """Return the paths of the product files listed in an index."""
    paths = [
        entry.get("path")
        for entry in _entries(index.get("index"))
        if entry.get("datatype", CONTENT) == CONTENT and entry.get("format", PRODUCTS) == PRODUCTS
    ]
    return [check_relative_path(path) for path in paths if isinstance(path, str)]


def check_relative_path(path: str) -> str:
    """Return the path if it stays below the mirror's root, otherwise raise Refused."""
    parts = path.split("/")
    if not path or path.startswith("/") or ".." in parts or ":" in path or "\\" in path:
        raise invalid_document(f"the path {path[:80]!r} is outside the mirror root")
    return path


def find_disks(products: dict[str, Any], pattern: str = "*") -> list[Disk]:
    """Return the newest disk of each product whose name or alias matches a glob.

    The result is sorted by product name.
    """
    matches = []
    raw_products = products.get("products")
    products_by_name: dict[str, Any] = raw_products if isinstance(raw_products, dict) else {}
    for name, product in sorted(products_by_name.items(), key=lambda pair: pair[0]):
        if isinstance(product, dict) and _matches(name, product, pattern):
            disk = _newest_disk(name, product)
            if disk is not None:
                matches.append(disk)
    return matches


def _matches(name: str, product: dict[str, Any], pattern: str) -> bool:
    aliases = product.get("aliases")
    names = [name, *(aliases.split(",") if isinstance(aliases, str) else ())]
    return any(fnmatchcase(candidate, pattern) for candidate in names)


def _newest_disk(name: str, product: dict[str, Any]) -> Disk | None:
    raw_versions = product.get("versions")
    versions: dict[str, Any] = raw_versions if isinstance(raw_versions, dict) else {}
    for version, body in sorted(versions.items(), key=lambda pair: pair[0], reverse=True):
        items = body.get("items") if isinstance(body, dict) else None
        by_kind = {str(item.get("ftype")): item for item in _entries(items)}
        for kind in DISK_FILE_TYPES:
            item = by_kind.get(kind)
            if item is not None and isinstance(item.get("path"), str):
                return _disk(name, version, product, item)
    return None


def _disk(name: str, version: str, product: dict[str, Any], item: dict[str, Any]) -> Disk:
    digest, size = item.get("sha256"), item.get("size")
    title = product.get("release_title") or product.get("version") or ""
    words = [product.get("os"), title, product.get("arch")]
    return Disk(
        name,
        version,
        " ".join(word for word in words if isinstance(word, str) and word) or name,
        check_relative_path(item["path"]),
        digest.lower() if isinstance(digest, str) else "",
        size if isinstance(size, int) and not isinstance(size, bool) and size > 0 else 0,
    )


def _entries(table: Any) -> list[dict[str, Any]]:
    if not isinstance(table, dict):
        return []
    return [entry for entry in table.values() if isinstance(entry, dict)]
