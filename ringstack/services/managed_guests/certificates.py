"""The two certificate authorities of managed guests, which are created at their first use.

A guest holds the key of its server certificate, and a tenant chooses the addresses in it. The
gateway therefore has a separate authority. Certificates do not expire, so that a guest with a wrong
clock still connects.
"""

from __future__ import annotations

import datetime as dt
import ipaddress
from collections.abc import Sequence

from core.sql import rows
from core.sql.database import Connection
from ringstack.services.managed_guests.service import Service
from ringstack.services.managed_guests.tables import AuthorityRow, authority

GATEWAY, SERVERS = "gateway", "servers"
NOT_BEFORE = dt.datetime(2000, 1, 1, tzinfo=dt.UTC)
NOT_AFTER = dt.datetime(2200, 1, 1, tzinfo=dt.UTC)


async def ensure_authority(db: Connection, service: Service, kind: str) -> AuthorityRow:
    """Return the GATEWAY or SERVERS authority, creating it in this write transaction if needed."""
    row = await rows.by_id(db, authority, kind)
    if row is None:
        key, certificate = _create(f"Ringstack managed guests {kind} {service.new_id()[:8]}")
        sealed = service.vault.encrypt(f"guest-authority/{kind}", key)
        row = {"id": kind, "certificate": certificate, "key": sealed}
        await rows.insert(db, authority, row)
    return row


async def get_authority(service: Service, kind: str) -> AuthorityRow:
    """Return an authority like `ensure_authority`, but write only if it does not exist."""
    async with service.database.read() as db:
        row = await rows.by_id(db, authority, kind)
    if row is not None:
        return row
    async with service.database.write() as db:
        return await ensure_authority(db, service, kind)


async def issue(
    service: Service, kind: str, name: str, addresses: Sequence[str]
) -> tuple[str, str]:
    """Return a new PEM key and a server certificate for a DNS name and IP addresses."""
    row = await get_authority(service, kind)
    key = service.vault.decrypt(f"guest-authority/{kind}", row["key"])
    return _create(name, addresses, (key, row["certificate"]))


def _create(
    name: str, addresses: Sequence[str] = (), issuer: tuple[str, str] | None = None
) -> tuple[str, str]:
    """Return a PEM key and certificate: of a server, or without `issuer` of an authority."""
    # Imported late, because these modules cost several megabytes.
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509.oid import ExtendedKeyUsageOID

    key, pem = ec.generate_private_key(ec.SECP256R1()), serialization.Encoding.PEM
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    signer = serialization.load_pem_private_key(issuer[0].encode(), None) if issuer else key
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    signer_name = x509.load_pem_x509_certificate(issuer[1].encode()).subject if issuer else subject
    is_ca = issuer is None
    usage = x509.KeyUsage(True, False, False, False, False, is_ca, is_ca, False, False)
    serial = x509.random_serial_number()
    builder = (
        x509.CertificateBuilder(signer_name, subject, key.public_key(), serial)
        .not_valid_before(NOT_BEFORE)
        .not_valid_after(NOT_AFTER)
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), True)
        .add_extension(usage, True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), False
        )
    )
    if not is_ca:
        ips = [x509.IPAddress(ipaddress.ip_address(address)) for address in addresses]
        builder = builder.add_extension(
            x509.SubjectAlternativeName([x509.DNSName(name), *ips]), False
        ).add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), False)
    key_pem = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return key_pem.decode(), builder.sign(signer, hashes.SHA256()).public_bytes(pem).decode()
