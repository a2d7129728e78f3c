"""Record of the resources that users created and the deletions they requested."""

from __future__ import annotations

from collections import Counter

KINDS = ("server", "volume", "snapshot", "image", "port", "backup", "floatingip")
MARK_BLOCK = 7  # The volume block that guests write to.


class Ledger:
    """Record of the resources that the simulated users created and deleted in one run."""

    def __init__(self) -> None:
        # Kind -> resource ID -> project.
        self.created: dict[str, dict[str, str]] = {kind: {} for kind in KINDS}
        # Delete requests per resource that were not rejected.
        self.deleting: Counter[str] = Counter()
        self.deleted: set[str] = set()  # Resources whose deletion was acknowledged.
        self.provisional_images: set[str] = (
            set()
        )  # Images that the service may delete if their creation fails.
        # Volume -> servers whose deletion may also delete it.
        self.deleted_with: dict[str, set[str]] = {}
        self.written: dict[str, bytes] = {}  # Volume -> the last data that a guest wrote.
        # Response counts by status. 0 means no response.
        self.status_counts: Counter[int] = Counter()

    def may_be_deleted(self, name: str) -> bool:
        """Return True if a resource may be deleted, directly or along with its server."""
        servers = self.deleted_with.get(name, ())
        return name in self.provisional_images or any(
            self.deleting[resource_id] for resource_id in (name, *servers)
        )

    def active_resources(self, kind: str, project: str) -> list[str]:
        """Return a project's resources without a delete request, oldest first."""
        return [
            name
            for name, owner in self.created[kind].items()
            if owner == project and not self.deleting[name]
        ]
