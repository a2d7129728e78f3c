"""A single read of an object, shared by authorization and the request handler.

Authorization can depend on an object's ACL, owner and tags. With two reads, an overwrite between
them would serve a record that was never authorized.
"""

from __future__ import annotations

from collections.abc import Mapping

from core.errors import NotFound
from store.contract import Store
from store.record import ObjectName, StoredObject


class Snapshot:
    """An object or version that is read lazily, at most once.

    It is not safe for concurrent tasks. `version_id` is None for the current version. A record that
    was already read can be passed to the constructor.
    """

    __slots__ = ("_result", "_store", "version_id", "where")

    def __init__(
        self,
        store: Store,
        where: ObjectName,
        version_id: bytes | None = None,
        preloaded: StoredObject | None = None,
    ) -> None:
        self._store = store
        self.where = where
        self.version_id = version_id
        self._result: StoredObject | NotFound | None = preloaded

    async def read(self) -> StoredObject:
        """Return the record, raising as `Store.get_object` does. NotFound is cached too."""
        if self._result is None:
            try:
                self._result = await self._store.get_object(self.where, version_id=self.version_id)
            except NotFound as error:
                # A copy without the traceback, which would form a reference cycle with self.
                self._result = _detached(error)
                raise
        if isinstance(self._result, NotFound):
            raise _detached(self._result)
        return self._result

    async def attributes(self) -> Mapping[str, str] | None:
        """Return the record's attributes, or None if the object does not exist."""
        try:
            return (await self.read()).record.attributes
        except NotFound:
            return None


def _detached(error: NotFound) -> NotFound:
    clone = type(error).__new__(type(error), *error.args)
    clone.__dict__.update(error.__dict__)
    return clone
