"""Options of `ringstack up` for the cloud's public URLs and TLS certificate."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from core.errors import Refused
from core.installation import Installation
from ringstack.settings.conversion import stored_path

Command = TypeVar("Command", bound=Callable[..., Any])
FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
CERTIFICATE_OPTIONS = (
    click.option("--certificate", type=FILE, help="PEM certificate to use instead."),
    click.option("--certificate-key", type=FILE, help="Private key, without a passphrase."),
)
OPTIONS = (
    click.option("--tls/--no-tls", default=None, help="Serve HTTPS with a generated certificate."),
    *CERTIFICATE_OPTIONS,
    click.option("--public-url", metavar="URL", help="Public URL of the APIs."),
    click.option("--public-object-url", metavar="URL", help="Public URL of the object store."),
    click.option("--trusted-proxy", multiple=True, metavar="ADDR", help="Trusted proxy addresses."),
)


def public_options(command: Command) -> Command:
    """Add the options for the public URLs and the certificate to a command."""
    return functools.reduce(lambda decorated, option: option(decorated), reversed(OPTIONS), command)


def certificate_files_options(command: Command) -> Command:
    """Add the options for an operator's certificate and its key to a command."""
    certificate, key = CERTIFICATE_OPTIONS
    return certificate(key(command))


def certificate_options(
    installation: Installation,
    *,
    tls: bool | None = None,
    certificate: Path | None = None,
    certificate_key: Path | None = None,
) -> dict[str, Any]:
    """Return the settings that the TLS options change. None means that an option was not given.

    Raises:
        Refused: The options conflict.
    """
    if (certificate is None) != (certificate_key is None):
        raise Refused(
            "HalfCertificate", "--certificate and --certificate-key must be used together"
        )
    if certificate is None or certificate_key is None:
        return {} if tls is None else {"tls": tls, "certificate": "", "certificate_key": ""}
    if tls is False:
        raise Refused("HalfCertificate", "--no-tls cannot be used with a certificate")
    return {
        "tls": True,
        "certificate": stored_path(installation, str(certificate.absolute())),
        "certificate_key": stored_path(installation, str(certificate_key.absolute())),
    }
