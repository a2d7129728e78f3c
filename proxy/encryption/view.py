"""Per-request settings of an `EncryptedStore`."""

from __future__ import annotations

from typing import NamedTuple

from proxy.encryption.envelope import Method
from store.record import StoredObject


class SseParameters(NamedTuple):
    """A request's encryption parameters. `read_key` is the customer key for reads."""

    method: Method | None = None
    read_key: bytes = b""


class Part(NamedTuple):
    """The upload part that a request writes."""

    upload: StoredObject
    number: int


class View(NamedTuple):
    """Per-request settings of the store.

    If `shows_md5`, entity tags are plaintext MD5s for every encryption method.
    """

    sse: SseParameters = SseParameters()
    part: Part | None = None
    shows_md5: bool = True
