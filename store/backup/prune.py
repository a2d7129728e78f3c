"""The retention of backups, and the deletion of the packs that no backup needs.

A prune retires a pack, and then checks its claim before it deletes the pack. A backup claims the
repository, and then looks for retired packs. At least one of the two therefore detects the other.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from core.errors import Corrupt
from store.backup.needed import NeededChunks
from store.backup.packs import RETIRED, Pack, Packs, Progress, writing
from store.backup.repository import time_of

# A pack is rewritten when less than this share of its bytes is still needed.
SPARSE_QUERY = """
    UPDATE pack SET is_retired = 1 WHERE number IN (
        SELECT chunk.pack FROM chunk LEFT JOIN needed USING (id, pack) GROUP BY chunk.pack
        HAVING total(chunk.size * (needed.id IS NOT NULL)) < 0.7 * total(chunk.size))
"""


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
        kept = set(backups[-self.newest :])
        for period, count in (("%F", self.days), ("%G-%V", self.weeks), ("%Y-%m", self.months)):
            last_backups = {f"{time_of(name):{period}}": name for name in backups}
            kept.update(list(last_backups.values())[::-1][:count])
        return [name for name in backups if name not in kept]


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
    async with writing(packs) as writer:
        index.execute("DELETE FROM complete WHERE id NOT IN (SELECT id FROM needed)")
        index.execute("DELETE FROM range WHERE pages NOT IN (SELECT id FROM needed)")
        needed.locate()
        index.execute(SPARSE_QUERY)
        sparse = packs.select("is_retired AND number IN (SELECT pack FROM needed)")
        for number, pack in enumerate(sparse):
            progress(f"rewrote {number:,} of {len(sparse):,} partly used packs")
            chunks = {chunk_id: data for chunk_id, _, data in await needed.read(pack)}
            await writer.add({**chunks}, is_metadata=pack.is_metadata)
        if needed.has_losses():
            index.execute("DELETE FROM complete")
    retired = packs.select("is_retired")
    await packs.retire(retired)
    await repository.check_claim()
    # A damaged file may be the only copy of a needed chunk, and the operator may yet repair it.
    spared = packs.damaged if needed.has_losses() else set()
    for number, pack in enumerate(retired):
        progress(f"deleted {number:,} of {len(retired):,} packs")
        if spared.isdisjoint(pack.files):
            await _delete(packs, pack)
    packs.remove("is_retired")
    index.commit()
    return max(0, int(size_before - index.execute(size_query).fetchone()[0]))


async def _find_needed(packs: Packs, expired: Sequence[str], progress: Progress) -> NeededChunks:
    needed = NeededChunks(packs, progress)
    for name in await packs.repository.backups():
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
    return needed


async def _delete(packs: Packs, pack: Pack) -> None:
    for file in (*pack.files, pack.name + RETIRED):  # The marker must outlive the pack.
        await packs.repository.target.delete(packs.directory + file)
