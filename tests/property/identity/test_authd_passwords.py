"""Property tests of password rules for all times, counts and options."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from authd.identity import password_rules
from core.api.fault import Fault
from core.settings.identity import IdentitySettings

COUNTS = st.integers(0, 5)
TIMES = st.integers(0, 10**16)
SETTINGS = st.builds(
    IdentitySettings,
    lockout_failure_attempts=COUNTS,
    lockout_duration_s=COUNTS,
    password_expires_days=COUNTS,
    minimum_password_age_days=COUNTS,
    change_password_upon_first_use=st.booleans(),
)
USERS = st.fixed_dictionaries(
    {
        "options": st.fixed_dictionaries(
            {},
            optional={
                "ignore_lockout_failure_attempts": st.booleans(),
                "ignore_password_expiry": st.booleans(),
            },
        ),
        "failed_count": COUNTS,
        "failed_us": TIMES,
    }
)


@given(SETTINGS, USERS, TIMES)
def test_lockout_follows_failures_and_expires(
    settings: IdentitySettings, user: dict[str, Any], now_us: int
) -> None:
    """Enough consecutive failures lock a user for no longer than the set duration.

    An exempt user is never locked.
    """
    state = dict(user)
    for _ in range(settings.lockout_failure_attempts):
        if password_rules.is_locked(settings, state, now_us):
            break
        count = password_rules.next_failure_count(settings, state, now_us)
        state = {**state, "failed_count": count, "failed_us": now_us}
    exempt = bool(user["options"].get("ignore_lockout_failure_attempts"))
    lockout_enabled = settings.lockout_failure_attempts > 0 and settings.lockout_duration_s > 0
    if lockout_enabled and not exempt:
        assert password_rules.is_locked(settings, state, now_us)
    end_us = state["failed_us"] + settings.lockout_duration_s * password_rules.SECOND_US
    assert not password_rules.is_locked(settings, state, max(end_us, now_us))
    if exempt:
        assert not password_rules.is_locked(settings, state, now_us)


@given(SETTINGS, USERS, TIMES, st.booleans())
def test_new_password_expires_only_if_change_is_required(
    settings: IdentitySettings, user: dict[str, Any], now_us: int, self_service: bool
) -> None:
    """A new password expires immediately only if the user must choose their own.

    It never does for exempt users.
    """
    until_us = password_rules.expires_us(
        settings, user["options"], now_us, self_service=self_service
    )
    now_expired = password_rules.is_expired(user["options"], until_us, now_us)
    ignored = bool(user["options"].get("ignore_password_expiry"))
    expected = settings.change_password_upon_first_use and not self_service and not ignored
    assert now_expired == expected


@given(SETTINGS, TIMES, TIMES, st.booleans())
def test_minimum_age_applies_only_to_self_service_passwords(
    settings: IdentitySettings, created_us: int, age_us: int, self_service: bool
) -> None:
    """The restriction lasts only for the configured number of days."""
    current = {"self_service": self_service, "created_us": created_us}
    too_young = age_us < settings.minimum_password_age_days * password_rules.DAY_US
    if self_service and too_young:
        with pytest.raises(Fault):
            password_rules.check_age(settings, current, created_us + age_us)
    else:
        password_rules.check_age(settings, current, created_us + age_us)
