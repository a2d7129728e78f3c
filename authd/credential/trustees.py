"""Consumption of a trust, with checks of the trustee, use count and expiry."""

from __future__ import annotations

from authd.login.auth_result import AuthResult
from authd.service import Service
from authd.tables.trust import trust
from core.api.fault import forbidden, not_found
from core.sql import rows


async def consume_trust(service: Service, auth_result: AuthResult, trust_id: str) -> AuthResult:
    """Return `auth_result` with the trust attached, and decrement the trust's `remaining_uses`.

    Raises:
        Fault: The trust is missing or expired (404). The user is not the trustee, the login is
            already delegated, or the trust has no uses left (403).
    """
    if auth_result.application_credential is not None or auth_result.trust is not None:
        raise forbidden("Delegated tokens cannot use a trust.")
    now_us = service.now_us()
    async with service.database.write() as db:
        row = await rows.by_id(db, trust, trust_id)
        if row is None or (row["expires_us"] is not None and now_us >= row["expires_us"]):
            raise not_found("trust", trust_id)
        if row["trustee_user_id"] != auth_result.user["id"]:
            raise forbidden("User is not a trustee.")
        remaining_uses = row["remaining_uses"]
        if remaining_uses is not None:
            if remaining_uses <= 0:
                raise forbidden("The trust has no remaining uses.")
            await rows.update(db, trust, trust_id, {"remaining_uses": remaining_uses - 1})
    return auth_result._replace(trust=row)
