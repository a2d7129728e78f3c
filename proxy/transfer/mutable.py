"""The properties of a version that can change after its upload: tags and locks. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from proxy.s3 import lock
from proxy.s3.protocol import tagging
from store import object_lock


class Mutable(NamedTuple):
    """Sorted, URL-encoded tags, a retention mode with its end, and the legal hold."""

    tags: str = ""
    mode: str = ""
    until_us: int = 0
    is_held: bool = False

    @classmethod
    def of(cls, attributes: Mapping[str, str]) -> Mutable:
        """Return the properties in the attributes of a record."""
        return cls(
            tagging.encode(sorted(tagging.decode(attributes.get(tagging.ATTRIBUTE, "")))),
            attributes.get(object_lock.MODE, ""),
            int(attributes.get(object_lock.UNTIL, 0)),
            attributes.get(object_lock.HOLD) == object_lock.ON,
        )

    @classmethod
    def of_headers(cls, headers: Mapping[str, str], tags: str) -> Mutable:
        """Return the properties in a response, or raise S3Error if the lock headers are invalid."""
        names = lock.MODE_HEADER, lock.UNTIL_HEADER, lock.HOLD_HEADER
        encoded = {
            name.encode(): headers[name].upper().encode() for name in names if headers.get(name)
        }
        return cls.of({**lock.parse_headers(encoded, 0), tagging.ATTRIBUTE: tags})

    def at(self, now_us: int) -> Mutable:
        """Return the properties without a retention that has ended, which S3 would reject."""
        return self if self.until_us > now_us else self._replace(mode="", until_us=0)

    def headers(self) -> dict[str, str]:
        """Return the headers that give a new version these properties."""
        headers = {"x-amz-tagging": self.tags} if self.tags else {}
        if self.mode:
            headers[lock.MODE_HEADER] = self.mode
            headers[lock.UNTIL_HEADER] = lock.format_retain_until(str(self.until_us))
        if self.is_held:
            headers[lock.HOLD_HEADER] = object_lock.ON
        return headers
