"""Options of `ringstack up` for the cloud's public URLs and TLS certificate."""

from __future__ import annotations

import datetime as dt
import functools
import re
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

import click

from core.errors import Refused
from core.http.forwarded import TrustedProxies
from core.http.server_certificate import ServerCertificate
from core.installation import Config, Installation, host_of, public_addresses

Command = TypeVar("Command", bound=Callable[..., Any])
FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
HOST = re.compile("[a-z0-9.:_-]+")
DEFAULT_PORTS = {"http": 80, "https": 443}
OPTIONS = (
    click.option(
        "--tls/--no-tls", default=None, help="Serve HTTPS with a self-signed certificate."
    ),
    click.option("--certificate", type=FILE, help="PEM certificate to use instead."),
    click.option("--certificate-key", type=FILE, help="Private key, without a passphrase."),
    click.option("--public-url", metavar="URL", help="Public URL of the APIs."),
    click.option("--public-object-url", metavar="URL", help="Public URL of the object store."),
    click.option("--trusted-proxy", multiple=True, metavar="ADDR", help="Trusted proxy addresses."),
)


def public_options(command: Command) -> Any:
    """Add the public address options to a command as one `public` argument.

    The argument maps the names of the changed settings to their values.
    """

    @functools.wraps(command)
    def with_settings(**kwargs: Any) -> Any:
        installation = Installation(kwargs["data"])
        options = {
            name: kwargs.pop(name)
            for name in (
                *("tls", "certificate", "certificate_key"),
                *("public_url", "public_object_url", "trusted_proxy"),
            )
        }
        return command(public=settings_of(installation, **options), **kwargs)

    return functools.reduce(
        lambda decorated, option: option(decorated), reversed(OPTIONS), with_settings
    )


def settings_of(
    installation: Installation,
    *,
    tls: bool | None = None,
    certificate: Path | None = None,
    certificate_key: Path | None = None,
    public_url: str | None = None,
    public_object_url: str | None = None,
    trusted_proxy: tuple[str, ...] = (),
) -> dict[str, Any]:
    """Return the settings that the public address options change.

    None means that an option was not given, and "" clears a setting.

    Raises:
        Refused: An option is invalid or conflicts with another.
    """
    if (certificate is None) != (certificate_key is None):
        raise Refused(
            "HalfCertificate", "--certificate and --certificate-key must be used together"
        )
    if certificate is not None and tls is False:
        raise Refused("HalfCertificate", "--no-tls cannot be used with a certificate")
    files: tuple[Path | str, Path | str] | None = None
    if certificate is not None and certificate_key is not None:
        # Do not resolve symlinks, because renewal tools point them at the newest certificate.
        files = certificate.absolute(), certificate_key.absolute()
        ServerCertificate(*files)
    elif tls is not None:
        files = installation.generated_certificate if tls else ("", "")
    settings: dict[str, Any] = {}
    if files is not None:
        settings = {"certificate": str(files[0]), "certificate_key": str(files[1])}
    if public_url is not None:
        settings["public_url"] = normalize_url(public_url)
    if public_object_url is not None:
        settings["public_object_url"] = normalize_url(public_object_url)
    if trusted_proxy:
        networks = tuple(filter(None, trusted_proxy))
        TrustedProxies(networks)
        settings["trusted_proxies"] = networks
    return settings


def normalize_url(url: str) -> str:
    """Normalize a public URL to SCHEME://HOST[:PORT], omitting the default port.

    An empty string is returned unchanged.

    Raises:
        Refused: The URL does not have this form.
    """
    if not url:
        return ""
    try:
        parts = urlsplit(url)
        host = (parts.hostname or "").encode("idna").decode()
        is_valid = parts.scheme in DEFAULT_PORTS and HOST.fullmatch(host) and parts.port != 0
    except ValueError:
        is_valid = None
    if not is_valid or parts.path not in {"", "/"} or parts.query or parts.fragment or "@" in url:
        raise Refused(
            "BadAddress", f"{url[:200]!r} is not an address like https://cloud.example.org:5000"
        )
    port = "" if parts.port in {None, DEFAULT_PORTS[parts.scheme]} else f":{parts.port}"
    return f"{parts.scheme}://{f'[{host}]' if ':' in host else host}{port}"


def refresh_self_signed_certificate(installation: Installation) -> None:
    """Create or renew the self-signed certificate, if the cloud uses one.

    It is renewed when its names change or it nears expiry.
    """
    config = installation.config()
    if not uses_self_signed_certificate(installation, config):
        return
    from cli.cloud import self_signed

    self_signed.ensure_certificate(
        *installation.generated_certificate, certificate_names(config), dt.datetime.now(dt.UTC)
    )


def uses_self_signed_certificate(installation: Installation, config: Config) -> bool:
    """Return True if the cloud uses its self-signed certificate."""
    return config.certificate == str(installation.generated_certificate[0])


def certificate_names(config: Config) -> list[str]:
    """Return the host names and addresses that clients may use for this machine.

    The list includes wildcards for virtual-hosted buckets.
    """
    public = [urlsplit(f"//{endpoint}").hostname or "" for endpoint in public_addresses(config)]
    domains = (*config.domains, public[0])
    buckets = [
        f"*.{domain}" for domain in domains if ":" not in domain and not domain[-1:].isdigit()
    ]
    local_names = [host_of(config), "localhost", socket.gethostname(), "127.0.0.1", "::1"]
    return list(dict.fromkeys([*public, *local_names, *buckets]))
