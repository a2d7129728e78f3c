"""Revocations in SQL: written in the transaction that makes them necessary, read by those who follow."""

from __future__ import annotations

import sqlalchemy as sa

from authd.tables.revocation import revocation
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

BATCH = 1000
PARTS_MAX = 1000  # every service remembers each for a day
Mark = tuple[str, str]  # see core/auth/revocation.py
AFTER = (  # asked after each transaction
    sa.select(*(revocation.c[name] for name in Revocation._fields))
    .where(revocation.c.number > sa.bindparam("after"))
    .order_by(revocation.c.number)
    .limit(BATCH)
)


async def add(db: Connection, kind: str, key: str, until_us: int, whole: str = "") -> None:
    """Revoke tokens with this mark that were issued up to `until_us`."""
    assert kind in KINDS
    row = {"kind": kind, "key": key, "until_us": until_us, "whole": whole}
    await rows.insert(db, revocation, row)


async def add_part(db: Connection, whole: Mark, kind: str, key: str, until_us: int) -> None:
    """The same of one of the tokens, keys or trusts that somebody makes and ends at will.

    `whole` is the mark of all that he can end: a user, a trust that he acts by. Who has ended too many parts of it ends all of it each time.
    """
    name = "/".join(whole)
    if await rows.count(db, revocation, revocation.c.whole == name) >= PARTS_MAX:
        same = (revocation.c.kind == whole[0], revocation.c.key == whole[1])
        await rows.delete(db, revocation, revocation.c.whole == name, *same)
        kind, key = whole
    await add(db, kind, key, until_us, name)


def log_in_of(identity: Identity) -> Mark:
    """What a token is one of: those of a trust, of an application credential, or of a user."""
    if identity.trust_id:
        return TRUST, identity.trust_id
    if identity.application_credential_id:
        return APPLICATION_CREDENTIAL, identity.application_credential_id
    return USER, identity.user_id


async def after(db: Connection, number: int) -> list[Revocation]:
    """The events that follow event `number`, oldest first, at most a batch of them."""
    found = await rows.fetch_all(db, AFTER, {"after": number})
    return [Revocation(**row) for row in found]


async def follow(database: Database, revoked: RevocationList) -> None:
    """Apply the revocations that were written since the last look."""
    while True:
        async with database.read() as db:
            events = await after(db, revoked.last)
        for event in events:
            revoked.add(event)
        if len(events) < BATCH:
            return


async def forget_before(db: Connection, us: int) -> int:
    """Remove events that only concern tokens which have expired by now."""
    return await rows.delete(db, revocation, revocation.c.until_us < us)
