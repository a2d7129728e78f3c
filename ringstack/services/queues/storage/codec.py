"""The stored form of log entries and checkpoints, which the cluster's master key encrypts.

Both start with a header: the format version, the entry number and the master key's fingerprint.
The encryption authenticates the header and the project, so an object is valid only in its place.
"""

from __future__ import annotations

import struct

import cramjam
import msgspec

from core.auth.key_wrap import SALT_BYTES
from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import Corrupt, Unavailable
from ringstack.services.queues.engine.records import Entry
from store.master_keys import FINGERPRINT_BYTES, MasterKeys

VERSION = 1
_HEADER = struct.Struct(f">BQ{FINGERPRINT_BYTES}s")
EMPTY_CHECKPOINT = _HEADER.pack(VERSION, 0, b"")

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Entry).decode


def number_of(body: bytes) -> int:
    """Return an entry's number, or the number of the last entry that a checkpoint covers.

    Raises:
        Corrupt: The header is incomplete.
        Unavailable: A newer release wrote the object.
    """
    if len(body) < _HEADER.size:
        raise Corrupt("BadEntry", "an object of a queue log is truncated")
    version, number, _ = _HEADER.unpack_from(body)
    if version != VERSION:
        raise Unavailable(
            "NewerDataFormat", f"a queue log has format {version}. Upgrade this node."
        )
    return int(number)


class Codec:
    """Encoder and decoder for the log of one project.

    Decoding raises Corrupt for damaged data, and Unavailable if this node lacks the master key.
    """

    def __init__(self, env: Env, masters: MasterKeys, project_id: str) -> None:
        self._env = env
        self._masters = masters
        self._project_id = project_id

    def encode_entry(self, number: int, entry: Entry) -> bytes:
        """Encode an entry. A random salt makes the bytes of every call unique."""
        return self._encrypt("entry", number, _encode(entry))

    def decode_entry(self, number: int, body: bytes) -> Entry:
        """Decode the entry that is stored under `number`."""
        return _decode_checked(self._decrypt("entry", number, body))

    async def encode_checkpoint(self, covered: int, checkpoint: Entry) -> bytes:
        """Encode and compress a checkpoint."""
        packed = await self._env.offload(
            lambda: bytes(cramjam.zstd.compress(_encode(checkpoint), level=1))
        )
        return self._encrypt("checkpoint", covered, packed)

    def decode_checkpoint(self, body: bytes) -> Entry:
        """Decode a checkpoint that is not empty."""
        packed = self._decrypt("checkpoint", number_of(body), body)
        return _decode_checked(bytes(cramjam.zstd.decompress(packed)))

    def _binding(self, kind: str, number: int) -> bytes:
        return f"queues/{VERSION}/{self._project_id}/{kind}/{number}".encode()

    def _encrypt(self, kind: str, number: int, plain: bytes) -> bytes:
        salt = self._env.random_bytes(SALT_BYTES)
        fingerprint, sealed = self._masters.current().wrap(plain, self._binding(kind, number), salt)
        return _HEADER.pack(VERSION, number, fingerprint) + sealed

    def _decrypt(self, kind: str, number: int, body: bytes) -> bytes:
        if number_of(body) != number:
            raise Corrupt("BadEntry", f"entry {number} of a queue log has another entry's header")
        fingerprint = _HEADER.unpack_from(body)[2]
        binding = self._binding(kind, number)
        return self._masters.current().unwrap(fingerprint, body[_HEADER.size :], binding)


def _decode_checked(plain: bytes) -> Entry:
    try:
        return _decode(plain)
    except DECODE_ERRORS as error:
        raise Corrupt("BadEntry", f"an object of a queue log is malformed: {error}") from None
