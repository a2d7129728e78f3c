"""The names and the renewal of a node's generated HTTPS certificate."""

from __future__ import annotations

import datetime as dt
import socket
from urllib.parse import urlsplit

from core.installation import Config, Installation, host_of, public_addresses, reachable_host
from ringstack.settings.public_url import DEFAULT_PORTS


def refresh_self_signed_certificate(installation: Installation) -> None:
    """Create or renew the node's generated certificate, if it uses one, and the CA file.

    It is renewed when its names change or it nears expiry.
    """
    config = installation.config()
    if not uses_self_signed_certificate(installation, config):
        return
    from ringstack.machine import certificate_bundle, self_signed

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
