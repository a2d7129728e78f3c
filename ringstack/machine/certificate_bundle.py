"""The CA file with which clients verify the generated HTTPS certificate of every node.

The file holds the cloud's CA. Earlier releases gave each node a self-signed certificate, which
stays in use until its renewal. The file also lists those certificates. They are fetched over the
authenticated links between nodes, and are cached for nodes that are down.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from pathlib import Path

from core.errors import Corrupt, RingstackError
from core.installation import Config, Installation
from core.real import RealEnv, make_directory, write_durably
from core.rpc.link import Link
from core.rpc.membership import Member
from core.rpc.mtls import Trust

CONNECT_TIMEOUT_S = 3.0


def bundle_path(installation: Installation) -> Path:
    """Return the path of the CA file, which `write_bundle` creates."""
    return installation.generated_certificate[0].with_name("ca.crt")


def _cache_path(installation: Installation, node: str) -> Path:
    return bundle_path(installation).with_name("nodes") / f"{node}.crt"


def _other_members(installation: Installation, config: Config) -> list[Member]:
    members = Trust(installation.identity).membership().members if config.cluster_listen else ()
    return [member for member in members if member.name != config.node]


def trusted_certificates(installation: Installation, config: Config) -> str:
    """Return the file that clients of a cloud with generated certificates must trust."""
    bundle = bundle_path(installation)
    return str(bundle) if os.access(bundle, os.R_OK) else config.certificate


def covers_identity_api(installation: Installation, config: Config) -> bool:
    """Return False if another node serves the identity API, without a generated certificate."""
    if not config.identity:
        return True
    with contextlib.suppress(OSError, Corrupt):  # Assume that the nodes are alike.
        primary = Trust(installation.identity).membership().keeper
        return bool(_cache_path(installation, primary).read_bytes())
    return True


def is_self_signed(chain: bytes) -> bool:
    """Return True for a generated PEM chain that does not end with the certificate of the CA."""
    return chain.count(b"BEGIN CERTIFICATE") == 1


def write_bundle(installation: Installation) -> None:
    """Write the CA file from this node's files. Raises OSError and Corrupt."""
    from ringstack.machine import self_signed  # Imports the certificate library.

    others = _other_members(installation, installation.config())
    paths = [_cache_path(installation, member.name) for member in others]
    chains = [
        path.read_bytes()
        for path in (installation.generated_certificate[0], *paths)
        if path.exists()
    ]
    authority = self_signed.to_pem(self_signed.cloud_authority(installation).certificate)
    _write(bundle_path(installation), b"".join([authority, *filter(is_self_signed, chains)]))


def _write(path: Path, content: bytes) -> None:
    if not path.exists() or path.read_bytes() != content:
        make_directory(path.parent)
        write_durably(path, content, mode=0o644)


def refresh_bundle(installation: Installation, config: Config) -> list[str]:
    """Fetch the other nodes' certificates, write the CA file, and return the unknown nodes.

    Do not call this from a running event loop.

    Raises:
        OSError: A file of this node cannot be read or written.
        Corrupt: The membership list cannot be read.
    """
    trust, others = Trust(installation.identity), _other_members(installation, config)
    key = installation.secrets().cluster_key

    async def fetch_all() -> list[bytes | None]:
        return await asyncio.gather(*(_fetch(member, key, trust) for member in others))

    for member, certificate in zip(others, asyncio.run(fetch_all()), strict=True):
        if certificate is not None:
            _write(_cache_path(installation, member.name), certificate)
    write_bundle(installation)
    return [each.name for each in others if not _cache_path(installation, each.name).exists()]


async def _fetch(member: Member, key: bytes, trust: Trust) -> bytes | None:
    """Return a node's generated certificate, b"" if it uses none, or None without a response."""
    from ringstack.noded import wire
    from ringstack.noded.gossip import call_node

    link = Link(RealEnv(), member.address, key, trust=trust, node=member.name)
    try:
        await link.wait_up(CONNECT_TIMEOUT_S)
        return await call_node(link, wire.HTTPS_CERTIFICATE)
    except RingstackError:
        return None
    finally:
        link.close()
