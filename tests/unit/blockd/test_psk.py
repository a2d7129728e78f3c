"""One TLS context of an NBD server accepts pre-shared keys as well as certificates."""

from __future__ import annotations

import socket
import ssl
import subprocess
from pathlib import Path

import pytest

from blockd.nbd.psk import Psk, psk_context

KEY = bytes(range(32))
VERSIONS = pytest.mark.parametrize("version", ["-tls1_2", "-no_ssl3"], ids=["1.2", "newest"])


def certificate(path: Path) -> str:
    """Write a self-signed certificate with its key, and return the path."""
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout -"
    subject = ("-subj", f"/CN={path.name}")
    path.write_bytes(subprocess.check_output([*command.split(), *subject]))
    return str(path)


def handshake(own: str, *options: str) -> tuple[str, bool]:
    """Accept OpenSSL's client, and return its PSK identity and whether it sent a certificate."""
    with_certificate = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=own)
    with_certificate.load_cert_chain(own)
    with_certificate.verify_mode = ssl.CERT_OPTIONAL
    psk = Psk(lambda name: KEY if name == "export" else b"")
    context = psk_context(psk, with_certificate)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        command = ["openssl", "s_client", "-connect", f"127.0.0.1:{listener.getsockname()[1]}"]
        with (
            subprocess.Popen([*command, *options], stdin=subprocess.PIPE),
            context.wrap_socket(listener.accept()[0], server_side=True) as tls,
        ):
            return psk.identity, bool(tls.getpeercert())


@VERSIONS
def test_only_the_right_key_is_accepted(tmp_path: Path, version: str) -> None:
    own, options = certificate(tmp_path / "own"), (version, "-psk_identity", "export", "-psk")
    assert handshake(own, *options, KEY.hex()) == ("export", False)
    with pytest.raises(ssl.SSLError):
        handshake(own, *options, "11" * 32)


def test_suite_that_would_ignore_the_key_is_rejected(tmp_path: Path) -> None:
    """OpenSSL would look the key up, and then continue with the certificate and no proof."""
    options = ("-tls1_3", "-ciphersuites", "TLS_AES_256_GCM_SHA384", "-psk_identity", "export")
    with pytest.raises(ssl.SSLError):
        handshake(certificate(tmp_path / "own"), *options, "-psk", "11" * 32)


@VERSIONS
def test_only_a_trusted_certificate_is_accepted(tmp_path: Path, version: str) -> None:
    own = certificate(tmp_path / "own")
    assert handshake(own, version, "-cert", own) == ("", True)
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(own, version, "-cert", certificate(tmp_path / "other"))
