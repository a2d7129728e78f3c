"""Record of the resources that users created and the deletions they requested."""

from __future__ import annotations

from collections import Counter

KINDS = ("server", "volume", "snapshot", "image", "port", "backup", "floatingip")
MARK_BLOCK = 7  # The volume block that guests write to.


class Ledger:
    """Shared record of all users in one simulation run."""

    def __init__(self) -> None:
        # Kind -> resource ID -> project.
        self.made: dict[str, dict[str, str]] = {kind: {} for kind in KINDS}
        # Delete requests per resource that were not rejected.
        self.leaving: Counter[str] = Counter()
        self.gone: set[str] = set()  # Resources whose deletion was acknowledged.
        self.offered: set[str] = (
            set()
        )  # Images that the service may delete if their creation fails.
        # Volume -> servers whose deletion may also delete it.
        self.dies_with: dict[str, set[str]] = {}
        self.written: dict[str, bytes] = {}  # Volume -> the last data that a guest wrote.
        # Response counts by status. 0 means no response.
        self.answers: Counter[int] = Counter()

    def may_go(self, name: str) -> bool:
        """Return True if a resource may be deleted, directly or along with its server."""
        takers = self.dies_with.get(name, ())
        return name in self.offered or any(
            self.leaving[resource_id] for resource_id in (name, *takers)
        )

    def own(self, kind: str, project: str) -> list[str]:
        """Return a project's resources without a delete request, oldest first."""
        return [
            name
            for name, owner in self.made[kind].items()
            if owner == project and not self.leaving[name]
        ]
