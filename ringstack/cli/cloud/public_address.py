"""Options of `ringstack up` for the cloud's public URLs and TLS certificate."""

from __future__ import annotations

import datetime as dt
import functools
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

import click

from core.errors import Refused
from core.installation import Config, Installation, host_of, public_addresses, reachable_host
from ringstack.settings.conversion import stored_path
from ringstack.settings.public_url import DEFAULT_PORTS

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


def refresh_self_signed_certificate(installation: Installation) -> None:
    """Create or renew the node's generated certificate, if it uses one, and the CA file.

    It is renewed when its names change or it nears expiry.
    """
    config = installation.config()
    if not uses_self_signed_certificate(installation, config):
        return
    from ringstack.cli.cloud import certificate_bundle, self_signed

    authority = self_signed.cloud_authority(installation)
    path, now = installation.generated_certificate[0], dt.datetime.now(dt.UTC)
    is_self_signed = path.exists() and certificate_bundle.is_self_signed(path.read_bytes())
    names = certificate_names(config, is_self_signed=is_self_signed)
    self_signed.ensure_certificate(*installation.generated_certificate, names, now, authority)
    certificate_bundle.write_bundle(installation)


def uses_self_signed_certificate(installation: Installation, config: Config) -> bool:
    """Return True if the node uses its generated certificate."""
    return config.certificate == str(installation.generated_certificate[0])


def is_served_directly(config: Config, public_url: str, port: int) -> bool:
    """Return True if clients of `public_url` see the nodes' own certificates. Pure.

    That is assumed for a virtual IP, which has the nodes' scheme and `port` and needs no trusted
    proxy. Any other public URL belongs to a reverse proxy with its own certificate.
    """
    if not public_url:
        return True
    parts = urlsplit(public_url)
    is_same_listener = (parts.scheme, parts.port or DEFAULT_PORTS["https"]) == ("https", port)
    return is_same_listener and bool(config.database) and not config.trusted_proxies


def certificate_names(config: Config, *, is_self_signed: bool = False) -> list[str]:
    """Return the host names and addresses that clients may use for this machine.

    The list includes wildcards for virtual-hosted buckets. `is_self_signed` selects the names that
    earlier releases used, so that an upgrade does not replace a certificate that clients trust.
    """
    public = [urlsplit(f"//{endpoint}").hostname or "" for endpoint in public_addresses(config)]
    domains = (*config.domains, public[0])
    buckets = [
        f"*.{domain}" for domain in domains if ":" not in domain and not domain[-1:].isdigit()
    ]
    local_names = [host_of(config), "localhost", socket.gethostname(), "127.0.0.1", "::1"]
    # Clients may use any node, even if the public URLs name a virtual IP or it listens everywhere.
    if config.database or not is_self_signed:
        local_names.append(reachable_host(config))
    return list(dict.fromkeys([*public, *local_names, *buckets]))
