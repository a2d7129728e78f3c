"""Rules for redelegating trusts. Pure.

A trust created with another trust's token may not exceed that trust's lifetime, roles or
redelegation depth (OpenStack Identity API, "Trusts", redelegation).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Annotated, NotRequired, TypedDict

from authd.tables.trust import TrustRow
from core.api.fault import bad_request, forbidden
from core.api.fields import Identifier
from core.api.validation import between

REDELEGATION_MAX = 3


class TrustTerms(TypedDict):
    """The attributes of a request for a trust that the redelegation rules restrict."""

    impersonation: bool
    project_id: NotRequired[Identifier | None]
    remaining_uses: NotRequired[Annotated[int, between(1, 2**31 - 1)] | None]
    allow_redelegation: NotRequired[bool | None]
    redelegation_count: NotRequired[Annotated[int, between(0, 2**31 - 1)] | None]


def depth_of(attributes: TrustTerms) -> int:
    """Return how many times a new trust may be redelegated.

    Raises:
        Fault: The depth is too large (403), or `remaining_uses` is also set (400).
    """
    requested_depth = attributes.get("redelegation_count")
    if not attributes.get("allow_redelegation") or requested_depth == 0:
        return 0
    if requested_depth is not None and requested_depth > REDELEGATION_MAX:
        raise forbidden(
            f"Requested redelegation depth of {requested_depth} is greater than allowed "
            f"{REDELEGATION_MAX}"
        )
    if attributes.get("remaining_uses") is not None:
        raise bad_request("remaining_uses must not be set if redelegation is allowed")
    return REDELEGATION_MAX if requested_depth is None else requested_depth


def child_depth(parent_depth: int, attributes: TrustTerms) -> int:
    """Return the redelegation depth of a trust created with another trust's token."""
    if not 0 < parent_depth <= REDELEGATION_MAX:
        raise forbidden(
            f"Remaining redelegation depth of {parent_depth} out of allowed range of "
            f"[0..{REDELEGATION_MAX}]"
        )
    if not depth_of(attributes):
        return 0
    requested_depth = attributes.get("redelegation_count")
    if requested_depth not in {None, parent_depth - 1}:
        raise forbidden(
            'Modifying "redelegation_count" upon redelegation is forbidden. Omitting this '
            "parameter is advised."
        )
    return parent_depth - 1


def child_expiry(parent_us: int | None, requested_us: int | None) -> int | None:
    """Return a redelegated trust's expiry, which defaults to its parent's.

    Raises:
        Fault: The requested expiry is later than the parent's (403).
    """
    if requested_us is None or parent_us is None:
        return parent_us if requested_us is None else requested_us
    if requested_us > parent_us:
        raise forbidden("Requested expiration time is more than redelegated trust can provide")
    return requested_us


def check_child(
    parent: TrustRow,
    attributes: TrustTerms,
    *,
    parent_roles: Collection[str],
    roles: Collection[str],
) -> None:
    """Raise a 403 Fault if a redelegated trust would grant more than its parent trust.

    The new trust must be for the same project and have a subset of the parent's roles. It may allow
    impersonation only if the parent does, and may not set `remaining_uses`.
    """
    if attributes.get("remaining_uses") is not None:
        raise forbidden('Field "remaining_uses" must not be set in order to redelegate a trust')
    if not set(roles) <= set(parent_roles):
        raise forbidden("Some of requested roles are not in redelegated trust")
    if attributes.get("project_id") != parent["project_id"]:
        raise forbidden("A redelegated trust must be for the same project as its parent trust")
    if attributes["impersonation"] and not parent["impersonation"]:
        raise forbidden(
            "Impersonation is not allowed because redelegated trust does not specify "
            f"impersonation. Redelegated trust id: {parent['id']}"
        )
