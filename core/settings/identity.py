"""The `[identity]` table. Pure.

Each value defaults to that of its Keystone counterpart, and 0 disables a rule. Unlike in Keystone,
a cloud without a `password_regex` requires a minimum password length.
"""

from __future__ import annotations

import re
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

Count = Annotated[int, Meta(ge=0, le=10**6)]
PASSWORD_CHARS_MIN = 8  # As in NIST SP 800-63B.


class IdentitySettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Password rules, account lockout and limits. The value 0 disables a rule."""

    lockout_failure_attempts: Annotated[
        Count, Meta(description="The number of failed logins that locks an account.")
    ] = 0
    lockout_duration_s: Annotated[
        Count, Meta(description="The time for which an account stays locked, in seconds.")
    ] = 1800
    disable_user_account_days_inactive: Annotated[
        Count, Meta(description="The number of days without a login that disables a user.")
    ] = 0
    password_expires_days: Annotated[
        Count, Meta(description="The number of days after which a password expires.")
    ] = 0
    unique_last_password_count: Annotated[
        Count, Meta(description="The number of recent passwords that a user cannot reuse.")
    ] = 0
    minimum_password_age_days: Annotated[
        Count, Meta(description="The number of days before a user can change a password again.")
    ] = 0
    password_regex: Annotated[
        str,
        Meta(
            description="A regular expression that new passwords must match. If it is empty, "
            f"they must have at least {PASSWORD_CHARS_MIN} characters."
        ),
    ] = ""
    password_regex_description: Annotated[
        str, Meta(description="The explanation of `password_regex` in error messages.")
    ] = ""
    change_password_upon_first_use: Annotated[
        bool, Meta(description="Require users to change a password that an administrator set.")
    ] = False
    limit_model: Annotated[
        Literal["flat", "strict_two_level"],
        Meta(description="The model of unified limits: `flat` or `strict_two_level`."),
    ] = "flat"

    @property
    def password_rule(self) -> tuple[str, str]:
        """The effective pattern for new passwords, and its description, which may be empty."""
        if self.password_regex:
            return self.password_regex, self.password_regex_description
        default_description = f"it must have at least {PASSWORD_CHARS_MIN} characters"
        pattern = rf"^[\s\S]{{{PASSWORD_CHARS_MIN},}}$"
        return pattern, self.password_regex_description or default_description

    def __post_init__(self) -> None:
        try:
            re.compile(self.password_regex)
        except re.error as error:
            raise ValueError(f"password_regex is not a valid regular expression: {error}") from None
