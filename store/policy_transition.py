"""What a name stands for when one of its versions has been written anew in another storage policy."""

from __future__ import annotations

from msgspec.structs import replace

from core.env import Env
from store import names, versions
from store.body import StoredBody
from store.contract import AttributeChange, Check
from store.decision import living, source_changed, stored_record
from store.record import Extent, ObjectRecord
from store.registers import NewRecord, Stored


class Move:
    """A `Decide` of `Registers`: the version that still names `manifest` names `body` instead; None leaves its bytes where they are.

    Whoever has come between, by replacing the bytes or by removing them, is right: then nothing changes.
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

    def __call__(self, current: Stored) -> NewRecord:
        """The record that else is as it was. Raises what `check` does, and PreconditionFailed("SourceChanged")."""
        whole = stored_record(current)
        if not any(map(self._is_meant, living(whole, self._env.wall_us()))):
            raise source_changed()
        assert whole is not None
        new = versions.changed(whole, self._is_meant, self._moved)
        assert new is not None
        stamp = {} if self._body is None else {"stamp": self._body.stamp}
        return names.object_entry(new, current.inline, **stamp)

    def left(self, before: Stored) -> list[ObjectRecord]:
        """The version whose blobs nothing names any more, now that this has replaced `before`."""
        if self._body is None:
            return []
        return [one for one in versions.history(stored_record(before)) if self._is_meant(one)]

    def _is_meant(self, one: ObjectRecord) -> bool:
        is_same = one.version_id == self._version_id and one.manifest == self._manifest
        return is_same and not one.is_marker

    def _moved(self, old: ObjectRecord) -> ObjectRecord:
        if self._check is not None:
            self._check(old)
        attributes = names.merge_attributes(old.attributes, self._change)
        if self._body is None:
            return replace(old, attributes=attributes)
        manifest = self._body.manifest
        return replace(old, attributes=attributes, manifest=manifest, shared=False, borrowed=False)
