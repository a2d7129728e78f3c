"""Constructors for the compute service's domain errors. Pure.

`computed.api.resources` maps their codes to HTTP statuses.
"""

from __future__ import annotations

from functools import partial

from core.errors import Conflict, Forbidden, NotFound, Refused

invalid = partial(Refused, "InvalidRequest")
forbidden = partial(Forbidden, "ComputeForbidden")
not_found = partial(NotFound, "ItemNotFound")
conflict = partial(Conflict, "ConflictingRequest")


def resource_not_found(resource_type: str, name: str) -> NotFound:
    """Return the error for a missing resource, with Nova's wording."""
    return not_found(f"{resource_type} {name[:80]} could not be found.")


def invalid_mapping(reason: str) -> Refused:
    """Return the error for an invalid block device mapping, with Nova's wording."""
    return invalid(f"Block Device Mapping is Invalid: {reason}")
