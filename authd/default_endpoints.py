"""Default endpoints, whose URLs follow the node and the address that a client reached.

If nodes share a database, each serves the whole catalog, but a stored URL names only one node.
A default endpoint therefore gets its scheme, host and port when it is rendered. The address comes
from the request's Host header, so the result may only be returned to that request's client.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple
from urllib.parse import urlsplit

from authd.tables.catalog import EndpointRow
from core.installation import Config, is_loopback, object_url

# Key in an endpoint's `extra` column. Its value equals the stored URL in a default endpoint, and is
# None after an administrator has set the URL.
DEFAULT_URL = "default_url"
OBJECT_PATH = "/v1/AUTH_$(project_id)s"


class Origins(NamedTuple):
    """The addresses of the APIs and of the object store for one client, as SCHEME://HOST[:PORT]."""

    api: str
    objects: str


def origins_for(config: Config, reached: str) -> Origins:
    """Return the addresses of this node for a client that reached its APIs at `reached`.

    Configured public URLs take precedence. The object store is at the host that the client reached,
    unless the port shows that the client came through a forwarder that serves only the APIs.
    """
    api, own_object_url = config.public_url or reached, object_url(config)
    scheme, _, authority = api.partition("://")
    host, colon, port = authority.rpartition(":")
    if not (colon and port.isdecimal()):
        host, port = authority, "443" if scheme == "https" else "80"
    if config.public_object_url:
        return Origins(api, own_object_url)
    if int(port) != config.api_port:
        own_parts = urlsplit(own_object_url)
        if not is_loopback(own_parts.hostname or ""):
            return Origins(api, own_object_url)
        scheme = own_parts.scheme
    return Origins(api, f"{scheme}://{host}:{config.object_port}")


def url_for(row: EndpointRow, origins: Origins | None) -> str:
    """Return an endpoint's URL for a client. Without `origins`, return the stored URL."""
    if origins is None or row["extra"].get(DEFAULT_URL) != row["url"]:
        return row["url"]
    path = urlsplit(row["url"]).path
    return (origins.objects if path == OBJECT_PATH else origins.api) + path


def is_unmarked_default(
    row: EndpointRow, planned: str, former: Collection[str], public_urls: Collection[str]
) -> bool:
    """Return True if this node created an endpoint's URL, and the URL is not marked as a default.

    A URL below one of `public_urls` is not a default, so that it also applies on the nodes that
    lack that setting.

    Args:
        row: An endpoint of one of the cloud's own services.
        planned: The URL that this node would store for a new endpoint of that service.
        former: This node's previous addresses, as HOST:PORT.
        public_urls: The public URLs that this node is configured with.
    """
    if row["extra"].get(DEFAULT_URL, "") in {None, row["url"]}:
        return False
    stored = urlsplit(row["url"])
    if f"{stored.scheme}://{stored.netloc}" in public_urls:
        return False
    return row["url"] == planned or (
        stored.netloc in former and stored.path == urlsplit(planned).path
    )
