"""Where clients find a cloud, and the certificate by which they know it: options of `ringstack up`, and what becomes of them."""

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
from core.installation import Config, Installation, doors_of, host_of

Command = TypeVar("Command", bound=Callable[..., Any])
FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
HOST = re.compile("[a-z0-9.:_-]+")
USUAL_PORTS = {"http": 80, "https": 443}
OPTIONS = (
    click.option("--tls/--no-tls", default=None, help="Serve HTTPS, with an own certificate."),
    click.option("--certificate", type=FILE, help="PEM file for HTTPS instead of an own one."),
    click.option("--certificate-key", type=FILE, help="Its key, without a pass phrase."),
    click.option("--public-url", metavar="URL", help="Where clients find the APIs."),
    click.option("--public-object-url", metavar="URL", help="Where they find the object store."),
    click.option(
        "--trusted-proxy", multiple=True, metavar="ADDR", help="Whose X-Forwarded headers count."
    ),
)


def public_options(command: Command) -> Any:
    """The options as one argument `public`: the settings that they change, by name."""

    @functools.wraps(command)
    def with_settings(**given: Any) -> Any:
        installation = Installation(given["data"])
        options = {
            name: given.pop(name)
            for name in (
                *("tls", "certificate", "certificate_key"),
                *("public_url", "public_object_url", "trusted_proxy"),
            )
        }
        return command(public=settings_of(installation, **options), **given)

    return functools.reduce(lambda made, option: option(made), reversed(OPTIONS), with_settings)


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
    """The settings that options change; None is an option that was not given, "" takes one back. Raises Refused."""
    if (certificate is None) != (certificate_key is None):
        raise Refused("HalfCertificate", "--certificate and --certificate-key belong together")
    if certificate is not None and tls is False:
        raise Refused("HalfCertificate", "--no-tls needs no certificate")
    files: tuple[Path | str, Path | str] | None = None
    if certificate is not None and certificate_key is not None:
        # a link stays one: tools that renew certificates let it lead to the newest
        files = certificate.absolute(), certificate_key.absolute()
        ServerCertificate(*files)
    elif tls is not None:
        files = installation.own_certificate if tls else ("", "")
    settings: dict[str, Any] = {}
    if files is not None:
        settings = {"certificate": str(files[0]), "certificate_key": str(files[1])}
    if public_url is not None:
        settings["public_url"] = checked(public_url)
    if public_object_url is not None:
        settings["public_object_url"] = checked(public_object_url)
    if trusted_proxy:
        networks = tuple(filter(None, trusted_proxy))
        TrustedProxies(networks)
        settings["trusted_proxies"] = networks
    return settings


def checked(url: str) -> str:
    """A public address as browsers write it (SCHEME://HOST[:PORT], without the usual port), or "". Raises Refused."""
    if not url:
        return ""
    try:
        parts = urlsplit(url)
        host = (parts.hostname or "").encode("idna").decode()
        whole = parts.scheme in USUAL_PORTS and HOST.fullmatch(host) and parts.port != 0
    except ValueError:
        whole = None
    if not whole or parts.path not in {"", "/"} or parts.query or parts.fragment or "@" in url:
        raise Refused(
            "BadAddress", f"{url[:200]!r} is not an address like https://cloud.example.org:5000"
        )
    port = "" if parts.port in {None, USUAL_PORTS[parts.scheme]} else f":{parts.port}"
    return f"{parts.scheme}://{f'[{host}]' if ':' in host else host}{port}"


def keep_own_certificate(installation: Installation) -> None:
    """Make the certificate of a cloud that uses its own, or make it anew when names have changed or its end comes near."""
    config = installation.config()
    if not uses_own_certificate(installation, config):
        return
    from cli.cloud import self_signed

    self_signed.make(*installation.own_certificate, names_of(config), dt.datetime.now(dt.UTC))


def uses_own_certificate(installation: Installation, config: Config) -> bool:
    """No authority that clients know has signed it."""
    return config.certificate == str(installation.own_certificate[0])


def names_of(config: Config) -> list[str]:
    """Names and addresses under which clients may know this machine, buckets as host labels included."""
    public = [urlsplit(f"//{door}").hostname or "" for door in doors_of(config)]
    domains = (*config.domains, public[0])
    buckets = [f"*.{one}" for one in domains if ":" not in one and not one[-1:].isdigit()]
    own = [host_of(config), "localhost", socket.gethostname(), "127.0.0.1", "::1"]
    return list(dict.fromkeys([*public, *own, *buckets]))
