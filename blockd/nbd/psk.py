"""TLS with pre-shared keys, where an export's key grants access to that export.

Python supports pre-shared keys from 3.13 (`SSLContext.set_psk_server_callback`). On older versions,
this module calls the OpenSSL functions through ctypes, using the context address in the first field
of the `SSLContext` object.
"""

from __future__ import annotations

import contextlib
import ctypes
import ssl
import sys
from collections.abc import Callable

IDENTITY_BYTES_MAX = 128
CIPHERS = "ECDHE-PSK-CHACHA20-POLY1305:ECDHE-PSK-AES256-CBC-SHA384:ECDHE-PSK-AES128-CBC-SHA256"
# OpenSSL assigns SHA-256 to keys without their own hash, but prefers another hash if a certificate
# is present. With another hash, it would look a key up and then continue without any proof of it.
SUITES = b"TLS_AES_128_GCM_SHA256:TLS_CHACHA20_POLY1305_SHA256"
_CALLBACK = ctypes.CFUNCTYPE(
    ctypes.c_uint, ctypes.c_void_p, ctypes.c_char_p, ctypes.POINTER(ctypes.c_ubyte), ctypes.c_uint
)
_CLIENT_CALLBACK = ctypes.CFUNCTYPE(
    ctypes.c_uint,
    ctypes.c_void_p,
    ctypes.c_char_p,
    ctypes.POINTER(ctypes.c_char),
    ctypes.c_uint,
    ctypes.POINTER(ctypes.c_ubyte),
    ctypes.c_uint,
)


class PskClient:
    """TLS client context in which one pre-shared key authenticates both sides.

    Only TLS 1.2 is offered, because its PSK cipher suites force the server to prove that it has the
    key. With TLS 1.3, a server could ignore the key and present an arbitrary certificate.
    """

    def __init__(self, identity: str, key: bytes) -> None:
        self._identity = identity
        self._key = key
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname = False
        self.context.verify_mode = ssl.CERT_NONE
        self.context.minimum_version = self.context.maximum_version = ssl.TLSVersion.TLSv1_2
        self.context.set_ciphers(CIPHERS)
        if sys.version_info >= (3, 13):
            self.context.set_psk_client_callback(lambda _: (identity, key))
            return
        self._callback = _CLIENT_CALLBACK(self._provide_key)
        address = ctypes.c_void_p.from_address(id(self.context) + object.__basicsize__)
        _load_openssl().SSL_CTX_set_psk_client_callback(address, self._callback)

    def _provide_key(
        self,
        connection: int,
        hint: bytes | None,
        identity_buffer: ctypes.Array[ctypes.c_char],
        name_size: int,
        key_buffer: ctypes.Array[ctypes.c_ubyte],
        size: int,
    ) -> int:
        del connection, hint
        name = self._identity.encode() + b"\0"
        if len(name) > name_size or len(self._key) > size:
            return 0
        ctypes.memmove(identity_buffer, name, len(name))
        ctypes.memmove(key_buffer, self._key, len(self._key))
        return len(self._key)


class Psk:
    """Server-side pre-shared key lookup for one connection.

    `identity` is the identity whose key the client has proved to know, or "" until then.
    """

    def __init__(self, key_of: Callable[[str], bytes]) -> None:
        self._key_of = key_of
        self._callback: object = None  # Keeps the callback alive while OpenSSL may call it.
        self.identity = ""

    def find_key(self, identity: str) -> bytes:
        """Return the key for the identity that a client claims, or empty bytes if none."""
        key = self._key_of(identity) if len(identity) <= IDENTITY_BYTES_MAX else b""
        self.identity = identity if key else ""
        return key

    def install(self, context: ssl.SSLContext) -> None:
        """Enable pre-shared keys on a context that serves only this connection."""
        if sys.version_info >= (3, 13):
            context.set_psk_server_callback(lambda name: self.find_key(name or ""))
            return
        library = _load_openssl()
        address = ctypes.c_void_p.from_address(id(context) + object.__basicsize__)
        library.SSL_CTX_set_ciphersuites(address, SUITES)
        self._callback = _CALLBACK(self._provide_key)
        library.SSL_CTX_set_psk_server_callback(address, self._callback)

    def _provide_key(
        self,
        connection: int,
        identity: bytes | None,
        key_buffer: ctypes.Array[ctypes.c_ubyte],
        size: int,
    ) -> int:
        del connection
        key = b""
        with contextlib.suppress(UnicodeDecodeError):
            key = self.find_key((identity or b"").decode())
        if not key or len(key) > size:
            return 0
        ctypes.memmove(key_buffer, key, len(key))
        return len(key)


def _load_openssl() -> ctypes.CDLL:
    """Load the OpenSSL library that Python's `ssl` module uses."""
    import _ssl

    library = ctypes.CDLL(getattr(_ssl, "__file__", None))
    if not hasattr(library, "SSL_CTX_set_psk_server_callback"):
        raise OSError("remote volume access needs Python 3.13, or a Python with a shared OpenSSL")
    library.SSL_CTX_set_psk_server_callback.argtypes = [ctypes.c_void_p, _CALLBACK]
    library.SSL_CTX_set_psk_server_callback.restype = None
    library.SSL_CTX_set_psk_client_callback.argtypes = [ctypes.c_void_p, _CLIENT_CALLBACK]
    library.SSL_CTX_set_psk_client_callback.restype = None
    library.SSL_CTX_set_ciphersuites.argtypes = [ctypes.c_void_p, ctypes.c_char_p]
    return library


def psk_context(psk: Psk, certificate_context: ssl.SSLContext | None = None) -> ssl.SSLContext:
    """Return a server TLS context for one connection with a pre-shared key.

    If `certificate_context` is given, that context is used and also offers its certificate.
    """
    context = certificate_context or ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(CIPHERS if certificate_context is None else f"{CIPHERS}:ECDHE+AESGCM")
    if sys.version_info >= (3, 13) and certificate_context is not None:
        context.maximum_version = ssl.TLSVersion.TLSv1_2  # The library cannot select `SUITES`.
    context.num_tickets = 0
    psk.install(context)
    return context
