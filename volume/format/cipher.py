"""AES-256-XTS encryption (IEEE 1619) of volume blocks, tweaked by block number. Pure.

A block moved by the garbage collector keeps its number and therefore its ciphertext. Clones share
their parent's key for the same reason. XTS hides the content but not which blocks were written. It
does not detect modification, which the store does.
"""

from __future__ import annotations

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from volume.contract import BLOCK_BYTES

KEY_BYTES = 64  # Two AES-256 keys.


class BlockCipher:
    """Block encryption and decryption with one key."""

    def __init__(self, key: bytes) -> None:
        self._algorithm = algorithms.AES(key)

    def _context(self, block: int) -> Cipher[modes.XTS]:
        return Cipher(self._algorithm, modes.XTS(block.to_bytes(16, "little")))

    def encrypt(self, block: int, data: bytes | memoryview) -> bytes:
        """Encrypt whole blocks, the first of which has number `block`."""
        return b"".join(
            self._context(block + at // BLOCK_BYTES).encryptor().update(data[at : at + BLOCK_BYTES])
            for at in range(0, len(data), BLOCK_BYTES)
        )

    def decrypt(self, block: int, data: bytes | memoryview) -> bytes:
        """Decrypt whole blocks, the first of which has number `block`."""
        return b"".join(
            self._context(block + at // BLOCK_BYTES).decryptor().update(data[at : at + BLOCK_BYTES])
            for at in range(0, len(data), BLOCK_BYTES)
        )
