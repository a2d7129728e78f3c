"""Register mutation for a version rewritten in another storage policy."""

from __future__ import annotations

from msgspec.structs import replace

from core.env import Env
from store import names, versions
from store.body import StoredBody
from store.contract import AttributeChange, Check
from store.decision import live_versions, source_changed, stored_record
from store.record import Extent, ObjectRecord
from store.register_types import NewRecord, StoredRecord


class PolicyTransition:
    """The `Decide` callback that points a version at a new body.

    It applies to the version that still references `manifest`. If `body` is None, only the
    attributes change. A concurrent overwrite or deletion wins, and the move then changes nothing.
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

    def __call__(self, current: StoredRecord) -> NewRecord:
        """Return the updated record.

        Exceptions from `check` propagate.

        Raises:
            PreconditionFailed: The version was replaced or deleted (SourceChanged).
        """
        newest = stored_record(current)
        if not any(map(self._is_target, live_versions(newest, self._env.wall_us()))):
            raise source_changed()
        assert newest is not None
        new = versions.update_version(newest, self._is_target, self._transitioned)
        assert new is not None
        stamp = {} if self._body is None else {"stamp": self._body.stamp}
        return names.object_entry(new, current.inline, **stamp)

    def replaced_versions(self, before: StoredRecord) -> list[ObjectRecord]:
        """Return the version in `before` whose blobs are now unreferenced, if any."""
        if self._body is None:
            return []
        return [
            version
            for version in versions.history(stored_record(before))
            if self._is_target(version)
        ]

    def _is_target(self, version: ObjectRecord) -> bool:
        is_same = version.version_id == self._version_id and version.manifest == self._manifest
        return is_same and not version.is_marker

    def _transitioned(self, old: ObjectRecord) -> ObjectRecord:
        if self._check is not None:
            self._check(old)
        attributes = names.merge_attributes(old.attributes, self._change)
        if self._body is None:
            return replace(old, attributes=attributes)
        manifest = self._body.manifest
        return replace(old, attributes=attributes, manifest=manifest, shared=False, borrowed=False)
