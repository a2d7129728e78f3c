"""Who is logged in. Pure."""

from __future__ import annotations

from typing import NamedTuple

from dashboard.services import lacking

WRITERS = frozenset({"admin", "manager", "member", "swiftoperator"})


class Session(NamedTuple):
    """Who a token stands for. `project_id` is empty for a person who is in no project."""

    token: str
    user_id: str
    user_name: str
    project_id: str
    project_name: str
    domain_id: str = "default"  # the user's
    roles: tuple[str, ...] = ()
    absent: frozenset[str] = frozenset()  # types of services that the token's catalog lacks

    def offers(self, path: str) -> bool:
        """Whether to show a page, and what leads to it: the services that it needs are there."""
        return not lacking(path, self.absent)

    @property
    def account(self) -> str:
        """The project's account in the object store."""
        return f"AUTH_{self.project_id}"

    @property
    def mark(self) -> str:
        """Who and where: tabs share a log-in, so each page says for whom it was made."""
        return f"{self.user_id}.{self.project_id}"

    @property
    def writes(self) -> bool:
        """Whether to show what changes buckets; the object store decides who may."""
        return not WRITERS.isdisjoint(self.roles)

    @property
    def is_admin(self) -> bool:
        """Whether to show what administrators do; the services decide who may do it."""
        return "admin" in self.roles
