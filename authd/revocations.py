"""Storage of revocations, written in the transaction that causes them.

Followers, which are the other processes that validate tokens, read the revocations in order.
"""

from __future__ import annotations

import sqlalchemy as sa

from authd.tables.revocation import RevocationRow, revocation
from core.auth.identity import Identity
from core.auth.revocation import (
    APPLICATION_CREDENTIAL,
    KINDS,
    TRUST,
    USER,
    Revocation,
    RevocationList,
)
from core.sql import rows
from core.sql.database import Connection, Database

BATCH_SIZE = 1000
PER_PARENT_MAX = 1000  # Every service holds each revocation in memory for a day.
Mark = tuple[str, str]  # The (kind, key) of a revocation; see core/auth/revocation.py.
SELECT_AFTER = (  # Runs after each transaction.
    sa.select(revocation.c.number, revocation.c.kind, revocation.c.key, revocation.c.until_us)
    .where(revocation.c.number > sa.bindparam("after"))
    .order_by(revocation.c.number)
    .limit(BATCH_SIZE)
)


async def add(db: Connection, kind: str, key: str, until_us: int, parent: str = "") -> None:
    """Revoke all matching tokens that were issued up to `until_us`.

    `kind` selects the token attribute to match, such as the user or the trust. `key` is the value
    of that attribute. `parent` is for `add_under_parent`.
    """
    assert kind in KINDS
    row: RevocationRow = {"kind": kind, "key": key, "until_us": until_us, "parent": parent}
    await rows.insert(db, revocation, row)


async def add_under_parent(
    db: Connection, parent: Mark, kind: str, key: str, until_us: int
) -> None:
    """Revoke one token, credential or trust, with a limit on the number of stored revocations.

    Clients can create and revoke these at will, and could otherwise fill the table. Each revocation
    is therefore counted against `parent`, the (kind, key) of the owning user, trust or application
    credential. Once a parent has `PER_PARENT_MAX` revocations, each further call revokes all tokens
    of that parent instead.
    """
    name = "/".join(parent)
    if await rows.count(db, revocation, revocation.c.parent == name) >= PER_PARENT_MAX:
        is_parent_event = (revocation.c.kind == parent[0], revocation.c.key == parent[1])
        await rows.delete(db, revocation, revocation.c.parent == name, *is_parent_event)
        kind, key = parent
    await add(db, kind, key, until_us, name)


def parent_mark_of(identity: Identity) -> Mark:
    """Return the `parent` that `add_under_parent` counts this identity's revocations against.

    This is the (kind, key) of the identity's trust, or else of its application credential, or else
    of its user.
    """
    if identity.trust_id:
        return TRUST, identity.trust_id
    if identity.application_credential_id:
        return APPLICATION_CREDENTIAL, identity.application_credential_id
    return USER, identity.user_id


async def list_after(db: Connection, number: int) -> list[Revocation]:
    """Return up to `BATCH_SIZE` events after event `number`, oldest first."""
    events = await rows.fetch_tuples(db, SELECT_AFTER, {"after": number})
    return [Revocation(*event) for event in events]


async def load_new(database: Database, revoked: RevocationList) -> None:
    """Update the in-memory list `revoked` with the stored revocations that it does not have yet."""
    while True:
        async with database.read(snapshot=False) as db:
            events = await list_after(db, revoked.last)
        for event in events:
            revoked.add(event)
        if len(events) < BATCH_SIZE:
            return


async def purge_before(db: Connection, us: int) -> int:
    """Delete the events from before `us`, which concern only expired tokens."""
    return await rows.delete(db, revocation, revocation.c.until_us < us)
