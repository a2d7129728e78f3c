"""The rules that raise the format of the records, messages and schemas that nodes share. Pure.

Each release supports a range of shared formats, and nodes write only the cluster's active format.
The primary node raises the active format in two phases:

1. When every member advertises a newer format, the primary node requests a promise from each one.
   A node stores its promise durably, and releases without that format then refuse to start there.
2. When every member has promised, the primary node stores the format as active. The other nodes
   copy it from the primary node.

One phase would not be enough, because an operator can roll a node back just after it has advertised
its range. A member that is down blocks both phases until it returns or is removed. A joining node
inherits the primary node's promise.

Invariant: no member can start a release without a format that is active on any node.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec

from core.data_format import FIRST_SHARED_FORMAT
from core.errors import Refused

GUIDE = "docs/operations/upgrade.md"


class Release(msgspec.Struct, frozen=True):
    """A release's version, and the oldest and newest shared formats that it supports."""

    version: str = ""
    oldest: int = FIRST_SHARED_FORMAT
    newest: int = FIRST_SHARED_FORMAT

    @property
    def formats(self) -> str:
        """The range of formats as text, such as `3` or `3-4`."""
        return str(self.oldest) + (f"-{self.newest}" if self.newest != self.oldest else "")


class FormatState(msgspec.Struct, frozen=True):
    """The formats that one node stores and advertises. The defaults describe a node with no record.

    Attributes:
        release: The release that last started the node.
        active: The format that the node writes. It never decreases.
        promised: The format that every release on the node must support. It never decreases, and
            it is at least `active`.
    """

    release: Release = Release()
    active: int = FIRST_SHARED_FORMAT
    promised: int = FIRST_SHARED_FORMAT


Reports = Mapping[str, FormatState]  # By node name. A node that did not respond has no entry.


def check_release(state: FormatState, release: Release, subject: str) -> None:
    """Raise Refused unless `release` may start on a node with `state`, or join through that node.

    `subject` names the release in the message, such as "the joining node".
    """
    if state.promised > release.newest:
        raise Refused(
            "NewerDataFormat",
            f"the cloud requires shared format {state.promised}, but {subject} supports only "
            f"{release.formats}. Install the newer release (see {GUIDE})",
        )
    if state.active < release.oldest:
        raise Refused(
            "OlderDataFormat",
            f"the cloud uses shared format {state.active}, but {subject} supports only "
            f"{release.formats}. First upgrade all nodes to a release that supports formats "
            f"{state.active} and {release.oldest} (see {GUIDE})",
        )


def with_promise(state: FormatState, version: int) -> FormatState:
    """Return the state after a promise, which is unchanged if the release lacks the format."""
    if not state.promised < version <= state.release.newest:
        return state
    return msgspec.structs.replace(state, promised=version)


def with_active(state: FormatState, version: int) -> FormatState:
    """Return the state after a format has become active. Only a promised format is accepted."""
    return msgspec.structs.replace(state, active=max(state.active, min(version, state.promised)))


def supported_by_all(members: Collection[str], reports: Reports) -> int:
    """Return the newest format that every member advertises, or 0 if one did not respond."""
    return min(reports[name].release.newest if name in reports else 0 for name in members)


def promised_by_all(members: Collection[str], reports: Reports) -> int:
    """Return the newest format that every member has promised, or 0 if one did not respond."""
    return min(reports[name].promised if name in reports else 0 for name in members)


def describe_blockers(members: Collection[str], reports: Reports, version: int) -> str:
    """Return the members that keep a format from becoming active, or an empty string."""
    older = [name for name in members if name in reports and reports[name].release.newest < version]
    silent = [name for name in members if name not in reports]
    groups = {"not upgraded": older, "not responding": silent}
    return "; ".join(f"{label}: {', '.join(names)}" for label, names in groups.items() if names)
