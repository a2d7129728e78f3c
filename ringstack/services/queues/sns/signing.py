"""The RSA key and certificate with which a project's notifications are signed.

Each project has its own key, so that a signature also identifies the project. The key is generated
at its first use and stored in the project's encrypted log.
"""

from __future__ import annotations

import asyncio
import base64
import functools
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from msgspec.structs import replace

from core.env import Env
from ringstack.services.queues.engine.records import SigningKey
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.sns.notification import Notification, text_to_sign
from ringstack.services.queues.storage.project import Project

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey

KEY_NAME = "sns"
KEY_BITS = 2048
VALID_DAYS = 36_500


class Signer:
    """Access to the projects' signing keys. One key is generated at a time."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._generating = asyncio.Lock()

    async def key_of(self, project: Project) -> SigningKey:
        """Return a project's key, after generating it if necessary, or raise Unavailable."""
        if (key := await project.run(stored_key)) is not None:
            return key
        async with self._generating:
            if (key := await project.run(stored_key)) is not None:
                return key
            now = datetime.fromtimestamp(self._env.wall_us() / 1e6, UTC)
            generated = await self._env.offload(lambda: _generate(project.id, now))

            def store(transaction: Transaction) -> SigningKey:
                current = stored_key(transaction) or generated
                transaction.put(transaction.state.signing_keys, KEY_NAME, current)
                return current

            return await project.run(store)


def stored_key(transaction: Transaction) -> SigningKey | None:
    """Return the project's key, or None if the project has never signed a message."""
    return transaction.state.signing_keys.get(KEY_NAME)


def sign(key: SigningKey, notification: Notification) -> Notification:
    """Return a notification with its signature. This blocks for about a millisecond."""
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15

    is_legacy = notification.signature_version == "1"
    digest = hashes.SHA1() if is_legacy else hashes.SHA256()  # noqa: S303 - SNS defines version 1.
    signature = _load(key.private_key).sign(text_to_sign(notification), PKCS1v15(), digest)
    return replace(notification, signature=base64.b64encode(signature).decode())


@functools.lru_cache(maxsize=256)
def _load(der: bytes) -> RSAPrivateKey:
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
    from cryptography.hazmat.primitives.serialization import load_der_private_key

    # The validation takes 50 ms, and the key comes from `_generate` through an authenticated log.
    key = load_der_private_key(der, None, unsafe_skip_rsa_key_validation=True)
    assert isinstance(key, RSAPrivateKey)
    return key


def _generate(project_id: str, now: datetime) -> SigningKey:
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import rsa
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    key = rsa.generate_private_key(65537, KEY_BITS)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, f"sns.{project_id}"[:64])])
    certificate = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=now - timedelta(days=1),
        not_valid_after=now + timedelta(days=VALID_DAYS),
    ).sign(key, hashes.SHA256())
    private_key = key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    return SigningKey(private_key, certificate.public_bytes(Encoding.PEM))
