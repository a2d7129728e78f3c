"""The file of self-signed HTTPS certificates with which clients verify every node.

Each node has its own key, so a removed node cannot impersonate the others. The certificates are
fetched over the authenticated links between nodes, and are cached for nodes that are down.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from core.errors import RingstackError
from core.installation import Config, Installation
from core.real import RealEnv, make_directory, write_durably
from core.rpc.link import Link
from core.rpc.membership import Member
from core.rpc.mtls import Trust

CONNECT_TIMEOUT_S = 3.0


def bundle_path(installation: Installation) -> Path:
    """Return the path of the bundle, which `refresh_bundle` creates."""
    return installation.generated_certificate[0].with_name("nodes.crt")


def trusted_certificates(installation: Installation, config: Config) -> str:
    """Return the file that clients of a cloud with self-signed certificates must trust."""
    bundle = bundle_path(installation)
    return str(bundle) if config.database and os.access(bundle, os.R_OK) else config.certificate


def refresh_bundle(installation: Installation, config: Config) -> list[str]:
    """Write the certificates of the current nodes, and return the nodes that the bundle lacks.

    Do not call this from a running event loop.

    Raises:
        OSError: A file of this node cannot be read or written.
        Corrupt: The membership list cannot be read.
    """
    trust, bundle = Trust(installation.identity), bundle_path(installation)
    others = [member for member in trust.membership().members if member.name != config.node]
    key, cache = installation.secrets().cluster_key, bundle.with_name("nodes")

    async def fetch_all() -> list[bytes | None]:
        return await asyncio.gather(*(_fetch(member, key, trust) for member in others))

    make_directory(cache)
    certificates = {config.node: Path(config.certificate).read_bytes()}
    for member, certificate in zip(others, asyncio.run(fetch_all()), strict=True):
        path = cache / f"{member.name}.crt"
        if certificate is not None:
            write_durably(path, certificate, mode=0o644)
        certificates[member.name] = path.read_bytes() if path.exists() else b""
    write_durably(bundle, b"".join(certificates.values()), mode=0o644)
    return [name for name, certificate in certificates.items() if not certificate]


async def _fetch(member: Member, key: bytes, trust: Trust) -> bytes | None:
    """Return a node's self-signed certificate, b"" if it uses none, or None without a response."""
    from noded import wire
    from noded.gossip import call_node

    link = Link(RealEnv(), member.address, key, trust=trust, node=member.name)
    try:
        await link.wait_up(CONNECT_TIMEOUT_S)
        return await call_node(link, wire.HTTPS_CERTIFICATE)
    except RingstackError:
        return None
    finally:
        link.close()
