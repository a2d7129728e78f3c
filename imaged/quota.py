"""Usage calculation for the Image API's unified limits. Pure.

Names and units are Glance's. `image_size_total` and `image_stage_total` are in MiB;
`image_count_total` and `image_count_uploading` are counts. A resource without a registered limit is
unlimited.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypedDict

MIB = 1 << 20
SIZE, STAGED = "image_size_total", "image_stage_total"
COUNT, UPLOADING = "image_count_total", "image_count_uploading"
RESOURCES = (SIZE, STAGED, COUNT, UPLOADING)
STORED = frozenset({"active", "deactivated", "saving", "importing"})
IN_PROGRESS = frozenset({"saving", "uploading", "importing"})


class ImageSize(TypedDict):
    """The columns of an image that determine its quota usage."""

    size: int | None
    status: str


def mib(size: int) -> int:
    """Convert bytes to MiB, rounding up."""
    return -(-size // MIB)


def quota_resource_for(status: str) -> str:
    """Return the quota resource that an image's data counts against in this status."""
    return STAGED if status == "uploading" else SIZE


def usage(images: Iterable[ImageSize]) -> dict[str, int]:
    """Return the usage of each quota resource by a project's images."""
    rows = list(images)
    size = sum(row["size"] or 0 for row in rows if row["status"] in STORED)
    staged = sum(row["size"] or 0 for row in rows if row["status"] == "uploading")
    return {
        SIZE: mib(size),
        STAGED: mib(staged),
        COUNT: len(rows),
        UPLOADING: sum(row["status"] in IN_PROGRESS for row in rows),
    }
