"""The retention of backups, and the deletion of the packs that no backup needs.

A prune retires a pack, and then checks its claim before it deletes the pack. A backup claims the
repository, and then looks for retired packs. At least one of the two therefore detects the other.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import NamedTuple

from core.errors import Conflict, Corrupt
from store.backup.needed import NeededChunks
from store.backup.packs import RETIRED, Pack, Packs, Progress, writing
from store.backup.repository import Repository, time_of

# A pack is rewritten when less than this share of its bytes is still needed.
SPARSE_QUERY = """
    UPDATE pack SET is_retired = 1 WHERE number IN (
        SELECT chunk.pack FROM chunk LEFT JOIN needed USING (id, pack) GROUP BY chunk.pack
        HAVING total(chunk.size * (needed.id IS NOT NULL)) < 0.7 * total(chunk.size))
"""
HAS_DUPLICATES = """NOT is_retired AND number IN (SELECT pack FROM chunk WHERE id IN (
    SELECT id FROM chunk JOIN needed USING (id) GROUP BY id HAVING count(*) > 1))"""
MOVING_SCHEMA = """
    DROP TABLE IF EXISTS moving;
    CREATE TEMP TABLE moving (pack, id, PRIMARY KEY (pack, id)) WITHOUT ROWID;
    INSERT INTO moving SELECT number, id FROM chunk JOIN needed USING (id)
    JOIN pack ON number = chunk.pack WHERE is_retired;
"""
BATCH_PACKS = 16


class Retention(NamedTuple):
    """How many of the newest backups are kept, and for how many periods the last one is kept.

    Only periods that have a backup count, so an outage or a wrong clock expires no backup early.
    """

    newest: int
    days: int
    weeks: int
    months: int

    def expired(self, backups: Sequence[str]) -> list[str]:
        """Return the backups to delete, given all names from the oldest to the newest."""
        retained = set(backups[-self.newest :])
        for period, count in (("%F", self.days), ("%G-%V", self.weeks), ("%Y-%m", self.months)):
            last_backups = {f"{time_of(name):{period}}": name for name in backups}
            retained.update(list(last_backups.values())[::-1][:count])
        return [name for name in backups if name not in retained]

    async def expired_in(self, repository: Repository) -> list[str]:
        """Return the backups to delete. The last one from before a loss of data is kept."""
        expired = self.expired(backups := await repository.backups())
        for name in reversed(backups):
            with contextlib.suppress(Corrupt):
                if not (await repository.manifest(name)).unreadable:
                    return [each for each in expired if each != name]
        return expired


async def prune(packs: Packs, expired: Sequence[str], progress: Progress) -> int:
    """Delete backups and all unneeded data, and return the bytes freed. The caller has the claim.

    Raises:
        Corrupt: The metadata of a remaining backup is damaged. Nothing has been deleted.
        Conflict: Another writer has claimed the repository.
        Forbidden: The target does not permit deletions.
    """
    repository, index = packs.repository, packs.index
    await repository.delete_old_claims()  # Without the permission, the prune ends here.
    await packs.refresh(progress)
    size_query = "SELECT total(size * (1 + is_metadata)) FROM pack"
    (size_before,) = index.execute(size_query).fetchone()
    needed = await _find_needed(packs, expired, progress)
    for name in expired:
        await repository.forget(name)
    index.execute("DELETE FROM complete WHERE id NOT IN (SELECT id FROM needed)")
    index.execute("DELETE FROM range WHERE pages NOT IN (SELECT id FROM needed)")
    await _retire_damaged_copies(packs)
    needed.locate()
    index.execute(SPARSE_QUERY)
    index.executescript(MOVING_SCHEMA)
    # The unused packs go first, so that a full repository has room for the rewritten ones.
    unused = "is_retired AND number NOT IN (SELECT pack FROM moving)"
    if needed.has_losses():  # A pack with an unreadable header may hold the missing chunks.
        unused += " AND size IS NOT NULL"
    await _delete(packs, packs.select(unused), progress)
    sparse = packs.select("number IN (SELECT pack FROM moving)")
    for start in range(0, len(sparse), BATCH_PACKS):
        progress(f"rewrote {start:,} of {len(sparse):,} partly used packs")
        await _delete(packs, await _rewrite(packs, sparse[start : start + BATCH_PACKS]), progress)
    packs.remove("is_retired")
    index.commit()
    return max(0, int(size_before - index.execute(size_query).fetchone()[0]))


async def _find_needed(packs: Packs, expired: Sequence[str], progress: Progress) -> NeededChunks:
    needed = NeededChunks(packs, progress)
    for name in (names := await packs.repository.backups()):
        try:
            is_whole = name in expired or await needed.add(await packs.repository.manifest(name))
        except Corrupt:
            is_whole = False
        if not is_whole:
            raise Corrupt(
                "DamagedBackup",
                f"backup {name} is damaged, so the data that it needs is unknown. To give it up, "
                f"run `ringstack backup prune --forget {name}`",
            )
    if names != await packs.repository.backups():  # One faulty listing must not cost all data.
        raise Conflict("Superseded", "the list of backups changed during the prune: try again")
    return needed


async def _retire_damaged_copies(packs: Packs) -> None:
    """Verify the packs that share a needed chunk, before one of its copies is deleted."""
    for pack in packs.select(HAS_DUPLICATES):
        await packs.read_pack(pack)
        if not packs.damaged.isdisjoint(pack.files):
            packs.index.execute("UPDATE pack SET is_retired = 1 WHERE number = ?", (pack.number,))


async def _rewrite(packs: Packs, batch: list[Pack]) -> list[Pack]:
    """Copy the needed chunks to new packs, and return the packs that are now redundant."""
    redundant, query = [], "SELECT id FROM moving WHERE pack = ?"
    async with writing(packs) as writer:
        for pack in batch:
            ids = [row[0] for row in packs.index.execute(query, (pack.number,))]
            intact = await packs.read_pack(pack)
            chunks = {chunk_id: intact[chunk_id] for chunk_id in ids if chunk_id in intact}
            await writer.add(chunks, is_metadata=pack.is_metadata)
            if len(packs.stored(ids)) == len(ids):
                redundant.append(pack)
            else:  # The operator may yet repair the only copy of a chunk.
                packs.index.execute("DELETE FROM complete")
                await packs.retire([pack])
    return redundant


async def _delete(packs: Packs, batch: list[Pack], progress: Progress) -> None:
    await packs.retire(batch)
    await packs.repository.check_claim()
    for number, pack in enumerate(batch):
        progress(f"deleted {number:,} of {len(batch):,} packs")
        for file in (*pack.files, pack.name + RETIRED):  # The marker must outlive the pack.
            await packs.repository.target.delete(packs.directory + file)
