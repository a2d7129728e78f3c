"""The path, requests and responses of the consistency checker."""

from __future__ import annotations

import msgspec

from ringstack.apid.check.compare import Difference

PATH = "/check"
# The rules compare this service with the services that it requires. Without its rows, the resources
# of those services would appear orphaned, so the checker does not run.
REQUIRED_SERVICE = "compute-api"


class CheckResult(msgspec.Struct, frozen=True):
    """The result of one check. `looked` counts the compared resources by type."""

    differences: tuple[Difference, ...]
    notes: tuple[str, ...]
    looked: dict[str, int]


class RepairRequest(msgspec.Struct, frozen=True):
    """A request to repair differences.

    All safe repairs among `differences` are applied. Destructive repairs are applied only to the
    IDs in `remove`.
    """

    differences: tuple[Difference, ...]
    remove: tuple[str, ...] = ()


class RepairResult(msgspec.Struct, frozen=True):
    """The result of a repair request. `failed` describes each failed repair and its cause."""

    mended: tuple[Difference, ...]
    failed: tuple[str, ...]
