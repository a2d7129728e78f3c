"""Limits are those that the identity service has for a project, and count what it has."""

from __future__ import annotations

import pytest

from core.api.fault import Fault
from imaged import limits, quota
from tests.support.image_harness import PROJECTS, ImageHarness


def test_limits_of_a_project(site: ImageHarness) -> None:
    """Defaults, what the project has instead, other services' left out; asked in the transaction that takes the room."""

    def of(project: str) -> dict[str, int]:
        async def work() -> dict[str, int]:
            async with site.database.read() as db:
                return await limits.of_project(db, PROJECTS[project])

        found: dict[str, int] = site.run(work())
        return found

    assert of("demo") == {}
    site.limit(image_count_total=10, image_size_total=100, volumes=1)
    site.limit("demo", image_count_total=3)
    assert of("demo") == {"image_count_total": 3, "image_size_total": 100}
    assert of("other") == {"image_count_total": 10, "image_size_total": 100}


def test_what_counts() -> None:
    """Bytes in whole MiB, staged ones apart, images in every state."""
    rows = [
        {"size": 1, "status": "active"},
        {"size": 1 << 20, "status": "uploading"},
        {"size": None, "status": "queued"},
        {"size": None, "status": "saving"},
    ]
    used = quota.usage(rows)
    assert used == {
        "image_size_total": 1,
        "image_stage_total": 1,
        "image_count_total": 4,
        "image_count_uploading": 2,
    }
    quota.check({}, used, quota.COUNT)
    quota.check({quota.COUNT: -1}, used, quota.COUNT)
    quota.check({quota.COUNT: 5}, used, quota.COUNT)
    with pytest.raises(Fault, match="over its limit"):
        quota.check({quota.COUNT: 4}, used, quota.COUNT)
