"""AES-256-GCM encryption of recoverable secrets, such as EC2 keys and TOTP seeds.

The vault has separate keys in `DATA/keys/credential`, stored like the token keys
(`core.auth.keyring`). Each ciphertext is bound to its credential ID, so it cannot be decrypted in
another row.
"""

from __future__ import annotations

from pathlib import Path

from cryptography.exceptions import InvalidTag

from core.auth import keyring as keys
from core.auth.keyring import Keyring
from core.auth.token import FINGERPRINT_BYTES, NONCE_BYTES
from core.env import Env
from core.errors import Corrupt

DIRECTORY = "credential"
_AAD_PREFIX = b"ringstack credential 1/"


class Vault:
    """Encryption and decryption of credential blobs."""

    def __init__(self, directory: Path, env: Env) -> None:
        keys.create(directory, env)
        self._env = env
        self._keyring = Keyring(directory)
        self._keyring.load()

    def encrypt(self, name: str, blob: str) -> bytes:
        """Encrypt a blob and bind it to the credential ID `name`."""
        key = self._keyring.primary
        assert key is not None
        nonce = self._env.random_bytes(NONCE_BYTES)
        encrypted = key.cipher.encrypt(nonce, blob.encode(), _AAD_PREFIX + name.encode())
        return key.fingerprint + nonce + encrypted

    def decrypt(self, name: str, encrypted: bytes) -> str:
        """Decrypt a blob.

        Raises:
            Corrupt: The key is missing, or the row was tampered with.
        """
        fingerprint, rest = encrypted[:FINGERPRINT_BYTES], encrypted[FINGERPRINT_BYTES:]
        key = self._keyring.keys.get(fingerprint)
        if key is None:
            self._keyring.load()
            key = self._keyring.keys.get(fingerprint)
        if key is None:
            raise Corrupt(
                "NoKey", f"the key of credential {name} is not in {self._keyring.directory}"
            )
        nonce, ciphertext = rest[:NONCE_BYTES], rest[NONCE_BYTES:]
        try:
            return key.cipher.decrypt(nonce, ciphertext, _AAD_PREFIX + name.encode()).decode()
        except InvalidTag:
            raise Corrupt(
                "BadCredential", f"credential {name} failed integrity verification"
            ) from None
