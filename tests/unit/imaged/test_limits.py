"""Tests of image quotas, whose limits come from the identity service."""

from __future__ import annotations

import pytest

from core.api.fault import Fault
from core.sql.quota import check_limits
from imaged import limits, quota
from tests.support.services.image_harness import PROJECTS, ImageHarness


def test_project_limits_override_the_defaults(harness: ImageHarness) -> None:
    """Limits of other services are ignored.

    The limits are read in the transaction that consumes the quota.
    """

    def of(project: str) -> dict[str, int]:
        async def work() -> dict[str, int]:
            async with harness.database.read() as db:
                return await limits.get_project_limits(db, PROJECTS[project])

        project_limits: dict[str, int] = harness.run(work())
        return project_limits

    assert of("demo") == {}
    harness.limit(image_count_total=10, image_size_total=100, volumes=1)
    harness.limit("demo", image_count_total=3)
    assert of("demo") == {"image_count_total": 3, "image_size_total": 100}
    assert of("other") == {"image_count_total": 10, "image_size_total": 100}


def test_usage_calculation() -> None:
    """Sizes count in whole MiB, staged data counts separately, and all states count."""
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
    check_limits({}, used, {quota.COUNT: 1}, limits.over_limit)
    check_limits({quota.COUNT: -1}, used, {quota.COUNT: 1}, limits.over_limit)
    check_limits({quota.COUNT: 5}, used, {quota.COUNT: 1}, limits.over_limit)
    with pytest.raises(Fault, match="over its limit"):
        check_limits({quota.COUNT: 4}, used, {quota.COUNT: 1}, limits.over_limit)
