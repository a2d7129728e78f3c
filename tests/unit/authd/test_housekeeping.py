"""Purging of old revocation events."""

from __future__ import annotations

from authd import purge, revocations
from core.auth.identity_wire import REVOCATION_RETENTION_US
from tests.support.services.identity_harness import DEMO_PASSWORD, IdentityHarness


def test_revocations_are_purged_after_their_tokens_expire(private_harness: IdentityHarness) -> None:
    """An event is purged after a day, while a newer event stays in effect."""
    headers = {"X-Subject-Token": private_harness.token("demo")}
    assert private_harness.admin("DELETE", "/v3/auth/tokens", headers=headers).status == 204
    private_harness.env.advance(REVOCATION_RETENTION_US / 1e6 + 1)
    private_harness._tokens.clear()
    recent_token = private_harness.login("demo", DEMO_PASSWORD).headers["x-subject-token"]
    assert (
        private_harness.admin(
            "DELETE", "/v3/auth/tokens", headers={"X-Subject-Token": recent_token}
        ).status
        == 204
    )
    purged = private_harness.run(purge.purge_revocations(private_harness.authority))
    assert purged >= 1
    assert private_harness.call("GET", "/v3/auth/catalog", token=recent_token).status == 401

    async def left() -> int:
        async with private_harness.database.read() as db:
            return len(await revocations.list_after(db, 0))

    assert private_harness.run(left()) == 1
    assert private_harness.run(purge.purge_revocations(private_harness.authority)) == 0
