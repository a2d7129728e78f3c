"""Unified limits of the Image API: what a project has, and whether there is room for more. Pure.

Names and units are Glance's: `image_size_total` and `image_stage_total` in MiB, `image_count_total` and
`image_count_uploading` in pieces. A resource without a registered limit is not limited.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from core.api.fault import Fault

MIB = 1 << 20
SIZE, STAGED = "image_size_total", "image_stage_total"
COUNT, UPLOADING = "image_count_total", "image_count_uploading"
RESOURCES = (SIZE, STAGED, COUNT, UPLOADING)
STORED = frozenset({"active", "deactivated", "saving", "importing"})
UNDER_WAY = frozenset({"saving", "uploading", "importing"})


def mib(size: int) -> int:
    """What so many bytes count for."""
    return -(-size // MIB)


def bytes_of(status: str) -> str:
    """The resource that the bytes of an image in a state count against."""
    return STAGED if status == "uploading" else SIZE


def usage(images: Iterable[Mapping[str, Any]]) -> dict[str, int]:
    """What a project's images amount to."""
    rows = list(images)
    size = sum(row["size"] or 0 for row in rows if row["status"] in STORED)
    staged = sum(row["size"] or 0 for row in rows if row["status"] == "uploading")
    return {
        SIZE: mib(size),
        STAGED: mib(staged),
        COUNT: len(rows),
        UPLOADING: sum(row["status"] in UNDER_WAY for row in rows),
    }


def check(limits: Mapping[str, int], used: Mapping[str, int], resource: str, more: int = 1) -> None:
    """Refuse what goes beyond a limit. Raises Fault 413."""
    limit = limits.get(resource, -1)
    if limit >= 0 and used[resource] + more > limit:
        raise Fault(
            413,
            f"Project is over its limit for {resource}: it has {used[resource]} and asks for {more} more,"
            f" of {limit}.",
        )
