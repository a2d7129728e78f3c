"""Enforcement models that relate project limits to their domain's limit. Pure.

With `flat`, limits are independent. With `strict_two_level`, no project's limit may exceed its
domain's (OpenStack Identity API, "Unified limits").
"""

from __future__ import annotations

from collections.abc import Iterable

from core.api.fault import forbidden

DESCRIPTIONS = {
    "flat": "Limits of a project do not depend on those of any other project or domain.",
    "strict_two_level": (
        "The hierarchy has two levels. A project's limit may not exceed its domain's limit, and "
        "project usage counts against the domain's limit."
    ),
}
UNLIMITED = -1


def exceeds(limit: int, bound: int) -> bool:
    """Return True if a limit exceeds a bound, where -1 means unlimited."""
    if bound == UNLIMITED:
        return False
    return limit == UNLIMITED or limit > bound


def check_project(model: str, limit: int, domain_limit: int) -> None:
    """Raise a 403 Fault if `model` is `strict_two_level` and `limit` exceeds `domain_limit`."""
    if model == "strict_two_level" and exceeds(limit, domain_limit):
        raise forbidden(
            f"Invalid resource limit: the project limit {limit} exceeds "
            f"the domain limit {domain_limit}."
        )


def check_domain(model: str, limit: int, project_limits: Iterable[int]) -> None:
    """Raise a 403 Fault if a domain's `limit` is below the limit of one of its projects.

    The check applies only if the enforcement `model` is `strict_two_level`.
    """
    for project_limit in project_limits:
        if model == "strict_two_level" and exceeds(project_limit, limit):
            raise forbidden(
                f"Invalid resource limit: the domain limit {limit} is less than "
                f"the limit {project_limit} of one of its projects."
            )
