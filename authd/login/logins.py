"""Password checks with failure counting, lockout and expiry.

An unknown user, a wrong password and a locked or disabled account take the same work and return the
same 401. Wrong passwords lock an account, except at addresses from which its user has logged in
before. Each such address has a separate failure count, so attackers elsewhere cannot lock the user
out.
"""

from __future__ import annotations

import sqlalchemy as sa

from authd.identity import password_rules, users
from authd.login.known_addresses import Failures, LoginSource
from authd.resource.domains import DEFAULT
from authd.service import Service
from authd.tables.project import project
from authd.tables.user import PasswordRow, UserRow
from core.api.fault import unauthorized
from core.observability.request_scope import FAILED, Actor, set_current_actor
from core.settings.identity import IdentitySettings
from core.sql import rows
from core.sql.database import Connection


async def check_password(
    service: Service,
    user: UserRow | None,
    password: str,
    source: LoginSource,
    *,
    allow_expired: bool = False,
) -> PasswordRow:
    """Verify a password and return the user's current password row.

    `user` is None for an unknown or disabled user. `source` holds the client address and the name
    that the client used.

    Raises:
        Fault: Authentication failed (401), or too many logins are queued (429). Only a correct but
            expired password gets a specific 401 message.
    """
    stored = None
    if user is not None:
        # An unknown name is never logged, because it may be a password in the wrong field.
        set_current_actor(Actor(FAILED, user["name"], user["id"]))
        async with service.database.read() as db:
            stored = await users.current_password(db, user["id"])
    matches = await service.hasher.verify(password, stored["hash"] if stored else None, source)
    # Key by user ID, regardless of the name that the client used.
    user_source = source._replace(name=user["id"]) if user else source
    address_failures = service.known_addresses.failures(user_source)
    matches = await _record_attempt(
        service, user if stored else None, address_failures, password_matches=matches
    )
    if not matches or user is None or stored is None:
        raise unauthorized()
    service.known_addresses.record_success(source)
    service.known_addresses.record_success(user_source)
    now_us = service.now_us()
    if not allow_expired and password_rules.is_expired(
        user["options"], stored["expires_us"], now_us
    ):
        raise unauthorized(
            f"The password is expired and needs to be changed for user: {user['id']}."
        )
    return stored


async def _record_attempt(
    service: Service,
    user: UserRow | None,
    address_failures: Failures | None,
    *,
    password_matches: bool,
) -> bool:
    """Update the failure counts, and return whether the login may proceed.

    The result is False for a locked account, even if the password matches. If the user
    has logged in from this address before, the address's separate failure count is updated too.
    """
    settings, now_us = service.settings, service.now_us()
    if user is not None and password_rules.is_inactive(settings, user, now_us):
        user, password_matches = None, False
    if settings.lockout_failure_attempts:
        async with service.database.write() as db:
            # Read again, because concurrent attempts may have changed the count.
            current = await rows.by_id(db, users.TABLE, user["id"]) if user else None
            exempt = current is not None and _is_exempt_from_lockout(
                settings, current, address_failures, now_us
            )
            if address_failures is not None and current is not None and not password_matches:
                address_state: UserRow = {**current, **address_failures}
                count = password_rules.next_failure_count(settings, address_state, now_us)
                address_failures.update({"failed_count": count, "failed_us": now_us})
            if current is None or password_rules.is_locked(settings, current, now_us):
                await _dummy_write(db)
                return password_matches and exempt
            count = (
                0
                if password_matches
                else password_rules.next_failure_count(settings, current, now_us)
            )
            if count != current["failed_count"] or not password_matches:
                await rows.update(
                    db, users.TABLE, current["id"], {"failed_count": count, "failed_us": now_us}
                )
    if password_matches and user and settings.disable_user_account_days_inactive:
        await _record_activity(service, user, now_us)
    return password_matches


def _is_exempt_from_lockout(
    settings: IdentitySettings, user: UserRow, address_failures: Failures | None, now_us: int
) -> bool:
    """Return True if the user may log in from this client address despite an account lockout.

    The user must have logged in from the address before (`address_failures` is not None). The
    address's own failure count must not trigger a lockout either.
    """
    return address_failures is not None and not password_rules.is_locked(
        settings, {**user, **address_failures}, now_us
    )


async def _dummy_write(db: Connection) -> None:
    """Perform a no-op write that takes as long as recording a failure."""
    no_op_update = (
        sa.update(project).where(project.c.id == DEFAULT).values(enabled=project.c.enabled)
    )
    await db.execute(no_op_update)


async def _record_activity(service: Service, user: UserRow, now_us: int) -> None:
    """Record that a user is active, at most once a day."""
    if user["active_us"] + password_rules.DAY_US <= now_us:
        async with service.database.write() as db:
            await rows.update(db, users.TABLE, user["id"], {"active_us": now_us})
