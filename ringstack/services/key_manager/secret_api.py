"""The key manager's interface for the load-balancing service."""

from __future__ import annotations

from core.errors import NotFound
from core.sql.database import Connection
from ringstack.services.key_manager.certificates import TlsCertificate, parse_certificate, unusable
from ringstack.services.key_manager.service import Service, is_private
from ringstack.services.key_manager.tables import EntityRow

__all__ = ["SecretAPI", "TlsCertificate"]


class SecretAPI:
    """Access to the TLS certificates of a project."""

    def __init__(self, service: Service) -> None:
        self._service = service

    async def load_certificate(
        self, db: Connection, project_id: str, reference: str, user_id: str | None = None
    ) -> TlsCertificate:
        """Return the validated content of a PKCS#12 secret or of a certificate container.

        `reference` is a URL or a UUID. A URL is never fetched. `user_id` is checked against ACLs.

        Raises:
            NotFound: An entity is missing, has expired, is private or is in another project.
            Refused: The entity holds no usable certificate and key.
        """
        row = await self._readable(db, project_id, reference, user_id)
        if row["kind"] == "secret":
            if row["bundle_pem"] is None:
                raise unusable("the secret must be a PKCS#12 bundle with a key and no password")
            pem = self._service.vault.decrypt(f"bundle/{row['id']}", row["bundle_pem"]).encode()
            return parse_certificate(pem, pem)
        if row["type"] != "certificate":
            raise unusable("the container's type must be 'certificate'")
        parts = {
            item["name"]: self._service.decrypt(
                await self._readable(db, project_id, item["secret_id"], user_id)
            )
            for item in row["secrets"]
        }
        chain = parts["certificate"] + b"\n" + parts.get("intermediates", b"")
        return parse_certificate(chain, parts.get("private_key", b""))

    def seal(self, name: str, certificate: TlsCertificate) -> bytes:
        """Encrypt a copy of a certificate for the caller's own row, which `name` identifies."""
        text = f"{certificate.chain_pem}\0{certificate.key_pem}"
        return self._service.vault.encrypt(f"certificate/{name}", text)

    def unseal(self, name: str, sealed: bytes) -> TlsCertificate:
        """Decrypt the result of `seal`, or raise Corrupt."""
        text = self._service.vault.decrypt(f"certificate/{name}", sealed)
        return TlsCertificate(*text.split("\0"))

    async def _readable(
        self, db: Connection, project_id: str, reference: str, user_id: str | None
    ) -> EntityRow:
        row = await self._service.find(db, project_id, reference)
        if row is None or is_private(row, user_id):
            raise NotFound("NoSecret", f"Could not retrieve certificate: {reference[:255]}")
        return row
