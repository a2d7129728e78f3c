"""The HTTPS server certificate, supplied by the operator or generated locally.

Its files may be replaced at any time, as renewal tools do, and the next handshake uses the new
certificate. Unreadable new files are ignored, so a partial or failed renewal does not take a
service down.
"""

from __future__ import annotations

import datetime as dt
import logging
import ssl
from pathlib import Path

from core.errors import Refused
from core.installation import Config

log = logging.getLogger("ringstack.certificate")

PROTOCOLS = ["http/1.1"]
Stamp = tuple[tuple[int, int], ...]


def tls_context(config: Config) -> ssl.SSLContext | None:
    """Return the TLS context for client listeners, or None if there is no certificate.

    Raises:
        Refused: The certificate or key is unusable.
    """
    if not config.certificate:
        return None
    return ServerCertificate(Path(config.certificate), Path(config.certificate_key)).context


def certificate_expiry(config: Config) -> dt.datetime | None:
    """Return the HTTPS certificate's expiry, or None if it is missing or unreadable."""
    validity = certificate_validity(config)
    return None if validity is None else validity[1]


def certificate_validity(config: Config) -> tuple[dt.datetime, dt.datetime] | None:
    """Return the start and the end of the HTTPS certificate's validity, or None without one."""
    if not config.certificate:
        return None
    from cryptography import x509  # Large, so only a cloud with a certificate loads it.

    try:
        loaded = x509.load_pem_x509_certificate(Path(config.certificate).read_bytes())
    except (OSError, ValueError):
        return None
    return loaded.not_valid_before_utc, loaded.not_valid_after_utc


class ServerCertificate:
    """A TLS context that reloads its PEM certificate and key when the files change.

    The constructor raises Refused if the files are missing, do not match or need a passphrase.
    """

    def __init__(self, certificate: Path, key: Path) -> None:
        self._files = (certificate, key)
        self._stamp = self._file_stamp()
        try:
            self.context = self._newest = self._load()
        except (OSError, ValueError) as error:
            raise Refused(
                "BadCertificate",
                f"{certificate} and {key} are not a valid certificate and matching key: {error}",
            ) from None
        self.context.sni_callback = self._select_context

    def _select_context(
        self, connection: ssl.SSLSocket | ssl.SSLObject, name: str | None, context: ssl.SSLContext
    ) -> None:
        """Switch to the newest certificate; this runs in every handshake, even without SNI."""
        del name, context
        stamp = self._file_stamp()
        if stamp != self._stamp:
            self._stamp = stamp
            try:
                self._newest = self._load()
            except (OSError, ValueError) as error:
                log.error(
                    "%s cannot be used, so the previous certificate stays in use: %s",
                    self._files[0],
                    error,
                )
        if self._newest is not self.context:
            connection.context = self._newest

    def _file_stamp(self) -> Stamp:
        try:
            stats = [path.stat() for path in self._files]
        except OSError:
            return ()
        return tuple((file_stat.st_mtime_ns, file_stat.st_ino) for file_stat in stats)

    def _load(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_RENEGOTIATION
        context.set_alpn_protocols(PROTOCOLS)
        context.load_cert_chain(*self._files, password=_no_pass_phrase)
        return context


def _no_pass_phrase() -> str:
    raise ValueError("the key is encrypted with a passphrase")
