"""Password rules: strength, age, expiry, history and lockout. Pure.

The rules follow Keystone's "Security compliance" documentation: 0 disables a rule, and user options
grant exemptions. Times are microseconds since 1970 UTC.
"""

from __future__ import annotations

import re

from authd.tables.user import PasswordRow, UserOptions, UserRow
from core.api.fault import bad_request
from core.settings.identity import IdentitySettings

DAY_US = 86_400_000_000
SECOND_US = 1_000_000


def check_strength(settings: IdentitySettings, password: str) -> None:
    """Raise a 400 Fault if a new password does not match `IdentitySettings.password_rule`.

    The pattern is anchored only at the start of the password, as with `re.match`.
    """
    pattern, description = settings.password_rule
    if not re.match(pattern, password):
        reason = description or "it does not match the configured pattern"
        raise bad_request(f"The password does not match the requirements: {reason}.")


def expires_us(
    settings: IdentitySettings, options: UserOptions, now_us: int, *, self_service: bool
) -> int | None:
    """Return when a password set now expires, or None if it never does.

    It expires immediately if the user must change it on first use.
    """
    must_change = settings.change_password_upon_first_use and not self_service
    if must_change and not options.get("ignore_change_password_upon_first_use"):
        return now_us
    if not settings.password_expires_days or options.get("ignore_password_expiry"):
        return None
    return now_us + settings.password_expires_days * DAY_US


def is_expired(options: UserOptions, until_us: int | None, now_us: int) -> bool:
    """Return True if a password has expired. Its user may still change it."""
    return until_us is not None and until_us <= now_us and not options.get("ignore_password_expiry")


def is_locked(settings: IdentitySettings, user: UserRow, now_us: int) -> bool:
    """Return True if the user is locked out after too many recent failures."""
    if not settings.lockout_failure_attempts:
        return False
    if user["options"].get("ignore_lockout_failure_attempts"):
        return False
    if user["failed_count"] < settings.lockout_failure_attempts:
        return False
    return now_us < user["failed_us"] + settings.lockout_duration_s * SECOND_US


def next_failure_count(settings: IdentitySettings, user: UserRow, now_us: int) -> int:
    """Return the user's count of failed logins after one more failure.

    The count restarts at 1 if the user was locked out and that lockout has expired.
    """
    lockout_expired = now_us >= user["failed_us"] + settings.lockout_duration_s * SECOND_US
    if user["failed_count"] >= settings.lockout_failure_attempts and lockout_expired:
        return 1
    return user["failed_count"] + 1


def is_inactive(settings: IdentitySettings, user: UserRow, now_us: int) -> bool:
    """Return True if the user counts as disabled because of inactivity."""
    days = settings.disable_user_account_days_inactive
    if not days or user["options"].get("ignore_user_inactivity"):
        return False
    return user["active_us"] + days * DAY_US <= now_us


def check_age(settings: IdentitySettings, current: PasswordRow, now_us: int) -> None:
    """Raise a 400 Fault if the user last changed the password too recently."""
    if not settings.minimum_password_age_days or not current["self_service"]:
        return
    remaining_us = current["created_us"] + settings.minimum_password_age_days * DAY_US - now_us
    if remaining_us > 0:
        raise bad_request(
            "You cannot change your password at this time due to the minimum password age. "
            "Once you change your password, it must be used for "
            f"{settings.minimum_password_age_days} day(s) before it can be changed. Please "
            f"try again in {-(-remaining_us // DAY_US)} day(s) or contact your administrator to "
            "reset your password."
        )


def check_changeable(options: UserOptions) -> None:
    """Raise a 400 Fault if an administrator has locked the password."""
    if options.get("lock_password"):
        raise bad_request(
            "You cannot change your password at this time due to password policy disallowing "
            "password changes. Please contact your administrator to reset your password."
        )


def password_reuse_error(settings: IdentitySettings) -> Exception:
    """Return the error for a recently used password."""
    return bad_request(
        "The new password cannot be identical to a previous password. The total number which "
        f"includes the new password must be unique is {settings.unique_last_password_count}."
    )
