"""Construction of the columns that all tenant resources have."""

from __future__ import annotations

from networkd.service import Service
from networkd.tables.metadata import StandardRow


def standard_row(service: Service, project_id: str) -> StandardRow:
    """Return the standard columns of a new resource without a name, a description or tags."""
    now_us = service.now_us()
    return {
        "id": service.new_id(),
        "project_id": project_id,
        "name": "",
        "description": "",
        "tags": [],
        "created_us": now_us,
        "updated_us": now_us,
        "revision_number": 1,
    }
