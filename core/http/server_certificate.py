"""The certificate that clients see when they come by HTTPS: an operator's own, or one that this machine made.

Its files may be replaced at any time, as tools that renew certificates do: the next handshake shows the new one. A new one that cannot be
read changes nothing, so that a renewal that is half done, or has failed, does not end a service.
"""

from __future__ import annotations

import logging
import ssl
from pathlib import Path

from core.errors import Refused
from core.installation import Config

log = logging.getLogger("ringstack.certificate")

PROTOCOLS = ["http/1.1"]
Stamp = tuple[tuple[int, int], ...]


def tls_context(config: Config) -> ssl.SSLContext | None:
    """For listeners of clients; None on a machine that has no certificate. Raises Refused."""
    if not config.certificate:
        return None
    return ServerCertificate(Path(config.certificate), Path(config.certificate_key)).context


class ServerCertificate:
    """A certificate and its key in PEM files, as a context for TLS that follows them.

    Raises Refused when they are missing, do not belong together, or need a pass phrase.
    """

    def __init__(self, certificate: Path, key: Path) -> None:
        self._files = (certificate, key)
        self._stamp = self._look()
        try:
            self.context = self._newest = self._load()
        except (OSError, ValueError) as error:
            raise Refused(
                "BadCertificate",
                f"{certificate} and {key} are no certificate with its key: {error}",
            ) from None
        self.context.sni_callback = self._choose

    def _choose(
        self, connection: ssl.SSLSocket | ssl.SSLObject, name: str | None, context: ssl.SSLContext
    ) -> None:
        """Called in each handshake, with or without a name."""
        del name, context
        stamp = self._look()
        if stamp != self._stamp:
            self._stamp = stamp
            try:
                self._newest = self._load()
            except (OSError, ValueError) as error:
                log.error("%s cannot be used, the former one stays: %s", self._files[0], error)
        if self._newest is not self.context:
            connection.context = self._newest

    def _look(self) -> Stamp:
        try:
            found = [path.stat() for path in self._files]
        except OSError:
            return ()
        return tuple((one.st_mtime_ns, one.st_ino) for one in found)

    def _load(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_RENEGOTIATION
        context.set_alpn_protocols(PROTOCOLS)
        context.load_cert_chain(*self._files, password=_no_pass_phrase)
        return context


def _no_pass_phrase() -> str:
    raise ValueError("the key is locked by a pass phrase")
