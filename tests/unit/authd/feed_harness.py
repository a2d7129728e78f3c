"""A proxy's connection to the feed of the identity service."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

from authd import revocations
from authd.token.lookups import Lookups
from authd.token.revocation_feed import RevocationFeed
from core.auth.identity_client import IdentityLink
from core.auth.keyring import Keyring
from core.errors import Refused
from tests.support.services.identity_harness import IdentityHarness

KEY = b"k" * 32
PUSH_TIMEOUT_S = 30.0


class FeedHarness:
    """A harness's revocation server on a socket, and one service client connected to it."""

    def __init__(self, harness: IdentityHarness) -> None:
        self.harness = harness
        self.address = f"unix:{harness.directory}/apid.sock"
        self.followers: RevocationFeed | None = None
        keyring = Keyring(harness.directory / "keys")
        keyring.load()
        self.link = IdentityLink(harness.env, self.address, KEY, keyring)

    async def serve(self) -> None:
        self.followers = RevocationFeed(
            self.harness.authority, KEY, Lookups(self.harness.authority).handlers()
        )
        await self.followers.listen(self.address)

    def die(self) -> None:
        assert self.followers is not None
        self.followers.close()
        self.harness.authority.database.commit_hooks.remove(self.followers._on_commit)

    async def revoke(self, kind: str, key: str) -> None:
        async with self.harness.database.write() as db:
            await revocations.add(db, kind, key, self.harness.env.wall_us())

    async def until_refused(self, token: str) -> None:
        async with asyncio.timeout(PUSH_TIMEOUT_S):
            while True:
                try:
                    self.link.verify(token)
                except Refused:
                    return
                await asyncio.sleep(0.005)


@contextlib.asynccontextmanager
async def connected_feed(harness: IdentityHarness) -> AsyncIterator[FeedHarness]:
    feed = FeedHarness(harness)
    await feed.serve()
    feed.link.start()
    assert await feed.link.wait_synced(PUSH_TIMEOUT_S)
    try:
        yield feed
    finally:
        feed.link.close()
        feed.die()
