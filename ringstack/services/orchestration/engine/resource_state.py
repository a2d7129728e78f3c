"""Predicates and filters on resource rows, used by the converge pass."""

from __future__ import annotations

from collections.abc import Iterable

from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.resources.registry import stored_type
from ringstack.services.orchestration.tables.resource import ResourceRow


def dependencies_of(row: ResourceRow) -> set[str]:
    """Return the names of the resources that may be deleted only after resource `row`.

    For a nested stack, this includes the dependencies of its retired resources, which an update has
    replaced or removed but not yet deleted.
    """
    return {*row["requires"], *row["data"].get(stacks.RETIRED_DEPENDENCIES, ())}


def unused_associations(
    dropped: list[ResourceRow], resources: list[ResourceRow]
) -> list[ResourceRow]:
    """Return the attachments and associations in `dropped` that can be deleted early.

    No other resource depends on them. Deleting them early frees their volume or address for a
    nested stack that is updated later. A rollback can create them again without data loss.
    """
    needed = {name for row in resources for name in dependencies_of(row)}
    return [
        row
        for row in dropped
        if stored_type(row).is_association
        and row["deletion_policy"] == "Delete"
        and row["name"] not in needed
    ]


def failed_resources(resources: Iterable[ResourceRow], revision: int) -> list[ResourceRow]:
    """Return the resources that failed, or whose update was rejected, in stack `revision`."""
    failed: list[ResourceRow] = []
    for row in resources:
        rejected_in, reason = row["data"].get(stacks.UPDATE_REJECTED, (None, ""))
        if rejected_in == revision:
            failed.append({**row, "reason": reason})
        elif row["status"] == stacks.FAILED and row["revision"] == revision:
            failed.append(row)
    return failed


def pause_reason(hook: str) -> str:
    """Return the status reason of a resource that `hook` pauses."""
    return f"{hook.partition('-')[2].upper()} paused until Hook {hook} is cleared"


def is_paused(row: ResourceRow | None, revision: int) -> bool:
    """Return True if a create or update hook still pauses a resource.

    Such a resource does not need to be evaluated again.
    """
    data = {} if row is None else row["data"]
    hook_marker = data.get("hook") or ["", 0]
    return (
        not hook_marker[0].endswith("-delete")
        and hook_marker[1] == revision
        and data.get("cleared") != hook_marker
    )


def is_converged(row: ResourceRow, revision: int) -> bool:
    """Return True if a resource is COMPLETE for stack `revision` and no hook pauses it.

    The resources that depend on it can then start.
    """
    return (
        row["status"] == stacks.COMPLETE
        and row["revision"] == revision
        and not is_paused(row, revision)
    )


def is_partly_updated(row: ResourceRow) -> bool:
    """Return True if an update failed on a resource that physically exists."""
    return (row["action"], row["status"]) == (stacks.UPDATE, stacks.FAILED) and row[
        "physical_id"
    ] is not None


def is_deleting(row: ResourceRow) -> bool:
    """Return True if the deletion of a resource is in progress."""
    return bool(row["action"] == stacks.DELETE and row["status"] == stacks.IN_PROGRESS)


def is_in_progress(row: ResourceRow | None, revision: int) -> bool:
    """Return True if a resource has an operation that must finish before another can start.

    If the resource type only waits (`only_waits`), such as a wait condition, an operation from an
    earlier stack revision does not count. A deletion always counts.
    """
    if row is None or row["status"] != stacks.IN_PROGRESS:
        return False
    if row["action"] == stacks.DELETE:
        return True
    return row["revision"] == revision or not stored_type(row).only_waits
