"""The reserved domain of an existing cloud."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0011"
down_revision = "0010"

DOMAIN_ID = "ringstack-services"
PROJECT = sa.table(
    "identity_project",
    *(sa.column(name) for name in ("id", "domain_id", "parent_id", "name", "description")),
    *(sa.column(name, sa.Boolean()) for name in ("enabled", "is_domain")),
    *(sa.column(name, sa.JSON()) for name in ("options", "extra")),
)


def upgrade() -> None:
    """Create the domain, and name the project that `authd.reserved` moves into it.

    Only this migration trusts the name `service` in the default domain, and it runs once.
    """

    def find(domain_id: str, name: str) -> str | None:
        is_match = PROJECT.c.domain_id == domain_id, PROJECT.c.name == name
        return op.get_bind().scalar(sa.select(PROJECT.c.id).where(*is_match))

    if project_id := find("default", "service"):
        domain = {
            "id": DOMAIN_ID,
            "domain_id": "",
            "parent_id": "",
            "name": project_id if find("", DOMAIN_ID) else DOMAIN_ID,
            "description": "Resources of the cloud's own services",
            "enabled": True,
            "is_domain": True,
            "options": {"immutable": True},
            "extra": {"former_service_project_id": project_id},
        }
        op.get_bind().execute(sa.insert(PROJECT).values(domain))
