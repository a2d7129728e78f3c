"""The two certificate authorities of the database cluster, and the certificates that they issue.

Keys are ECDSA P-256, which libpq, etcd and HAProxy all accept. As in
`ringstack.noded.certificate_authority`, certificates do not expire: PostgreSQL accepts only the
names of current nodes.
"""

from __future__ import annotations

import ipaddress

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from core.errors import Corrupt, Refused
from core.installation import Installation
from core.real import make_directory, write_durably
from core.rpc.membership import Member
from ringstack.noded.certificate_authority import NOT_AFTER, NOT_BEFORE, key_usage
from ringstack.noded.database_cluster.layout import MEMBER, common_name, host_of, loopback_host
from ringstack.noded.database_cluster.record import authority_key_path, authority_path, key_path


def create_authority(installation: Installation, kind: str, cluster_id: str) -> str:
    """Store a new key for the `MEMBER` or `CLIENT` authority, and return its PEM certificate."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = _name(f"ringstack database {kind}s {cluster_id}")
    certificate = (
        _builder(name, key.public_key(), name, key, is_authority=True)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), True)
        .sign(key, hashes.SHA256())
    )
    path = authority_key_path(installation, kind)
    make_directory(path.parent)
    write_durably(path, _private_pem(key))
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def ensure_key(installation: Installation, kind: str) -> bytes:
    """Create this node's `MEMBER` or `CLIENT` key if it is missing, and return the public PEM."""
    path = key_path(installation, kind)
    if not path.exists():
        make_directory(path.parent)
        write_durably(path, _private_pem(ec.generate_private_key(ec.SECP256R1())))
    public = _load_key(path.read_bytes()).public_key()
    return public.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def issue(installation: Installation, kind: str, node: Member, public_pem: bytes) -> bytes:
    """Return a node's `MEMBER` or `CLIENT` certificate as PEM.

    Raises:
        Refused: The public key is invalid, or this node is not a controller.
    """
    try:
        public = serialization.load_pem_public_key(public_pem)
        key = _load_key(authority_key_path(installation, kind).read_bytes())
    except ValueError as error:
        raise Refused("BadKey", f"the key of node {node.name} cannot be read: {error}") from None
    except FileNotFoundError:
        text = "this node lacks the keys of the database cluster: use another controller node"
        raise Refused("NotController", text) from None
    if not isinstance(public, ec.EllipticCurvePublicKey):
        raise Refused("BadKey", f"the key of node {node.name} is not an ECDSA key")
    issuer = x509.load_pem_x509_certificate(authority_path(installation, kind).read_bytes()).subject
    usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
    builder = _builder(_name(common_name(kind, node.name)), public, issuer, key, is_authority=False)
    if kind == MEMBER:
        usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
        hosts = dict.fromkeys((host_of(node.address).strip("[]"), loopback_host(node.address)))
        builder = builder.add_extension(x509.SubjectAlternativeName(map(_host_name, hosts)), False)
    certificate = (
        builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), True)
        .add_extension(x509.ExtendedKeyUsage(usages), False)
        .sign(key, hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM)


def _builder(
    subject: x509.Name,
    public: ec.EllipticCurvePublicKey,
    issuer: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    *,
    is_authority: bool,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder(issuer, subject, public, x509.random_serial_number())
        .not_valid_before(NOT_BEFORE)
        .not_valid_after(NOT_AFTER)
        .add_extension(key_usage(is_ca=is_authority), True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), False)
    )


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _private_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _load_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(pem, None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise Corrupt("BadKey", "a key of the database cluster is not an ECDSA key")
    return key
