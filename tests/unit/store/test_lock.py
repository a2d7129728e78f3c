"""Tests of object lock rules: retention modes, legal holds and their duration."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from core.errors import Corrupt, Refused
from store import object_lock
from store.object_lock import (
    COMPLIANCE,
    DAY_US,
    GOVERNANCE,
    BucketLock,
    check_change,
    check_removal,
    default_retention,
    retention,
)

NOW_US = 1_800_000_000_000_000
LATER_US = NOW_US + DAY_US
ON_HOLD = {object_lock.HOLD: object_lock.ON}


def is_removable(attributes: dict[str, str], now_us: int = NOW_US, *, bypass: bool = False) -> bool:
    try:
        check_removal(attributes, now_us, bypass=bypass)
    except Refused as error:
        return error.code != "ObjectLocked"
    return True


def is_change_allowed(old: dict[str, str], new: dict[str, str], *, bypass: bool = False) -> bool:
    try:
        check_change(old, new, NOW_US, bypass=bypass)
    except Refused as error:
        return error.code != "ObjectLocked"
    return True


def test_a_version_without_a_lock_may_be_removed() -> None:
    assert is_removable({"meta:mode": "COMPLIANCE"})


def test_governance_can_be_bypassed_but_compliance_cannot() -> None:
    assert not is_removable(retention(GOVERNANCE, LATER_US))
    assert is_removable(retention(GOVERNANCE, LATER_US), bypass=True)
    assert not is_removable(retention(COMPLIANCE, LATER_US), bypass=True)


def test_retention_ends_exactly_at_its_deadline() -> None:
    attributes = retention(COMPLIANCE, LATER_US)
    assert not is_removable(attributes, LATER_US - 1)
    assert is_removable(attributes, LATER_US)


def test_legal_hold_overrides_expired_retention_and_bypass() -> None:
    assert not is_removable(ON_HOLD, bypass=True)
    assert not is_removable(retention(GOVERNANCE, NOW_US - 1) | ON_HOLD, bypass=True)


def test_compliance_retention_can_only_be_extended() -> None:
    old = retention(COMPLIANCE, LATER_US)
    assert is_change_allowed(old, old)
    assert is_change_allowed(old, retention(COMPLIANCE, LATER_US + DAY_US))
    for new in (retention(COMPLIANCE, LATER_US - 1000), retention(GOVERNANCE, LATER_US), {}):
        assert not is_change_allowed(old, new, bypass=True)


def test_governance_changes_other_than_extension_need_a_bypass() -> None:
    old = retention(GOVERNANCE, LATER_US)
    assert is_change_allowed(old, retention(GOVERNANCE, LATER_US + DAY_US))
    for new in (retention(GOVERNANCE, LATER_US - 1000), retention(COMPLIANCE, LATER_US), {}):
        assert not is_change_allowed(old, new)
        assert is_change_allowed(old, new, bypass=True)


def test_expired_retention_can_be_changed_freely() -> None:
    assert is_change_allowed(retention(COMPLIANCE, NOW_US), {})
    assert is_change_allowed({}, retention(COMPLIANCE, LATER_US))


def test_legal_hold_does_not_block_retention_changes() -> None:
    assert is_change_allowed(ON_HOLD, retention(GOVERNANCE, LATER_US))
    assert is_change_allowed(
        retention(COMPLIANCE, LATER_US) | ON_HOLD, retention(COMPLIANCE, LATER_US)
    )


def test_new_versions_get_the_buckets_default_retention() -> None:
    def retention_for(rule: BucketLock) -> dict[str, str]:
        return default_retention({object_lock.BUCKET: object_lock.bucket_attribute(rule)}, NOW_US)

    assert retention_for(BucketLock(GOVERNANCE, days=2)) == retention(
        GOVERNANCE, NOW_US + 2 * DAY_US
    )
    assert retention_for(BucketLock()) == {}
    assert default_retention({}, NOW_US) == {}


def test_retention_in_years_uses_calendar_years() -> None:
    def until(begin: datetime, years: int) -> datetime:
        bucket = {
            object_lock.BUCKET: object_lock.bucket_attribute(BucketLock(COMPLIANCE, years=years))
        }
        attributes = default_retention(bucket, int(begin.timestamp()) * 1_000_000)
        return datetime.fromtimestamp(int(attributes[object_lock.UNTIL]) / 1_000_000, UTC)

    assert until(datetime(2026, 11, 3, 5, tzinfo=UTC), 2) == datetime(2028, 11, 3, 5, tzinfo=UTC)
    assert until(datetime(2028, 2, 29, tzinfo=UTC), 1) == datetime(2029, 3, 1, tzinfo=UTC)


def test_retention_deadline_is_rounded_up() -> None:
    assert retention(GOVERNANCE, 1_001)[object_lock.UNTIL] == "2000"


@pytest.mark.parametrize(
    "damaged",
    [
        {object_lock.MODE: "COMPLIANCE"},
        {object_lock.UNTIL: "5"},
        {object_lock.MODE: "compliance", object_lock.UNTIL: "5"},
        {object_lock.MODE: "COMPLIANCE", object_lock.UNTIL: "soon"},
    ],
)
def test_corrupt_retention_does_not_unprotect_a_version(
    damaged: dict[str, str],
) -> None:
    with pytest.raises(Corrupt):
        check_removal(damaged, NOW_US, bypass=True)


def test_corrupt_bucket_lock_is_an_error() -> None:
    for text in ("", "[]", '{"mode":"FOREVER","days":1}'):
        with pytest.raises(Corrupt):
            default_retention({object_lock.BUCKET: text}, NOW_US)


def test_only_lock_attributes_are_carried_over() -> None:
    lock_attributes = retention(COMPLIANCE, LATER_US) | ON_HOLD
    assert object_lock.lock_attributes(lock_attributes | {"meta:colour": "blue"}) == lock_attributes
