"""Purging of old revocation events."""

from __future__ import annotations

from authd import purge, revocations
from core.auth.identity_wire import REVOCATION_RETENTION_US
from tests.support.identity_harness import DEMO_PASSWORD, IdentityHarness


def test_revocations_are_purged_after_their_tokens_expire(fresh: IdentityHarness) -> None:
    """An event is purged after a day, while a newer event stays in effect."""
    headers = {"X-Subject-Token": fresh.token("demo")}
    assert fresh.admin("DELETE", "/v3/auth/tokens", headers=headers).status == 204
    fresh.env.advance(REVOCATION_RETENTION_US / 1e6 + 1)
    fresh._tokens.clear()
    recent_token = fresh.login("demo", DEMO_PASSWORD).headers["x-subject-token"]
    assert (
        fresh.admin("DELETE", "/v3/auth/tokens", headers={"X-Subject-Token": recent_token}).status
        == 204
    )
    purged = fresh.run(purge.purge_revocations(fresh.authority))
    assert purged >= 1
    assert fresh.call("GET", "/v3/auth/catalog", token=recent_token).status == 401

    async def left() -> int:
        async with fresh.database.read() as db:
            return len(await revocations.list_after(db, 0))

    assert fresh.run(left()) == 1
    assert fresh.run(purge.purge_revocations(fresh.authority)) == 0
