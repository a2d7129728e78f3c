"""Validation of the operator's files. Each parser is imported only when its file is checked."""

from __future__ import annotations

from typing import Any

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Refused
from ringstack.noded.cluster_state.settings.items import CERTIFICATE, FEDERATION


def check_file(name: str, content: bytes) -> None:
    """Raise Refused unless the service that reads the file `name` would accept `content`."""
    try:
        if name == FEDERATION:
            from authd.federation.oidc import parse_providers

            parse_providers(content)
        elif name == CERTIFICATE:
            _check_certificate(content)
        elif name == "policy/metering.yaml":
            from ringstack.services.telemetry import settings as metering

            if len(content) > metering.BYTES_MAX:
                raise Refused("BadSettings", f"the file exceeds {metering.BYTES_MAX} bytes")
            metering.parse_settings(content.decode())
        elif name == "policy/prices.yaml":
            from ringstack.services.telemetry.accounting.prices import parse_prices

            if content:
                parse_prices(content.decode())
        else:
            _check_policy(content)
    except (*DECODE_ERRORS, ValueError) as error:
        raise Refused("BadSettings", str(error)) from None


def _check_policy(content: bytes) -> None:
    from core.auth.policy import is_valid_check

    rules = msgspec.yaml.decode(content.decode(), type=dict[str, str | list[Any]] | None)
    for name, check in (rules or {}).items():
        if not is_valid_check(check):
            raise Refused("BadSettings", f"the rule {name} has a syntax error")


def _check_certificate(content: bytes) -> None:
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    try:
        certificate = x509.load_pem_x509_certificates(content)[0]
        matches = load_pem_private_key(content, None).public_key() == certificate.public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm):
        matches = False
    if not matches:
        text = "the file must hold a PEM certificate and its private key, without a passphrase"
        raise Refused("BadCertificate", text)
