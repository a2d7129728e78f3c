"""Register mutation for a version rewritten in another storage policy."""

from __future__ import annotations

from msgspec.structs import replace

from core.env import Env
from objectd import wire
from store import names
from store.contract import AttributeChange, Check
from store.history.paged_history import PagedHistory
from store.objects.body import StoredBody
from store.objects.decision import live_version, source_changed
from store.pending_changes import Kind, ObjectChange, change_of
from store.record import Extent, ObjectRecord
from store.register.register_types import NewRecord, StoredRecord


class PolicyTransition:
    """The `Decide` callback that points a version at a new body.

    It applies to the version that still references `manifest`. If `body` is None, only the
    attributes change. A concurrent overwrite or deletion wins, and the move then changes nothing.
    `replaced` is the version whose blobs the last call left unreferenced, if any.
    """

    def __init__(
        self,
        env: Env,
        version: ObjectRecord,
        manifest: tuple[Extent, ...],
        body: StoredBody | None,
        change: AttributeChange,
        check: Check | None = None,
    ) -> None:
        self._env = env
        self._version_id = version.version_id
        self._manifest = manifest
        self._body = body
        self._change = change
        self._check = check
        self.pages = PagedHistory(env.random_bytes)
        self.replaced: ObjectRecord | None = None
        self._moved: ObjectRecord | None = None

    def __call__(self, current: StoredRecord) -> NewRecord:
        """Return the updated record.

        Exceptions from `check` propagate.

        Raises:
            PreconditionFailed: The version was replaced or deleted (SourceChanged).
        """
        version = live_version(self.pages, current, self._version_id, self._env.wall_us())
        if version is None or version.manifest != self._manifest or version.is_marker:
            raise source_changed()
        self.replaced = None if self._body is None else version
        stamp = wire.NOTHING_NEW if self._body is None else self._body.stamp
        self._moved = self._transitioned(version)
        return self.pages.replace(current, self._moved, stamp=stamp)

    def describe(self) -> list[ObjectChange]:
        """Return the effect of the last call."""
        return [change_of(Kind.MOVE, self._moved)]

    def _transitioned(self, old: ObjectRecord) -> ObjectRecord:
        if self._check is not None:
            self._check(old)
        attributes = names.merge_attributes(old.attributes, self._change)
        if self._body is None:
            return replace(old, attributes=attributes)
        manifest = self._body.manifest
        return replace(old, attributes=attributes, manifest=manifest, shared=False, borrowed=False)
