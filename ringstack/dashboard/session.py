"""Console login session. Pure."""

from __future__ import annotations

from typing import NamedTuple

from ringstack.dashboard.services import missing_for_page

WRITER_ROLES = frozenset({"admin", "manager", "member", "swiftoperator"})


class Session(NamedTuple):
    """User and scope of a token. `project_id` is empty if the token has no project."""

    token: str
    user_id: str
    user_name: str
    project_id: str
    project_name: str
    domain_id: str = "default"  # The user's domain.
    roles: tuple[str, ...] = ()
    missing_services: frozenset[str] = (
        frozenset()
    )  # Service types missing from the token's catalog.
    expires_us: int = 0  # The expiry of the token.
    renewal_key: str = ""  # Set only by a login or a renewal, whose response stores the key.

    def offers(self, path: str) -> bool:
        """Return True if the cloud has every service that the page at `path` requires."""
        return not missing_for_page(path, self.missing_services)

    @property
    def account(self) -> str:
        """The project's account in the object store."""
        return f"AUTH_{self.project_id}"

    @property
    def mark(self) -> str:
        """User and project ID. Forms embed it, to detect that another tab changed the session."""
        return f"{self.user_id}.{self.project_id}"

    @property
    def writes(self) -> bool:
        """True if bucket write controls should be shown. The object store enforces access."""
        return not WRITER_ROLES.isdisjoint(self.roles)

    @property
    def is_admin(self) -> bool:
        """True if administrator controls should be shown. The services enforce access."""
        return "admin" in self.roles
