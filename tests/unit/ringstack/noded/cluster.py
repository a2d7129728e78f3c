"""Test helpers that model a primary node and joining nodes as directories only."""

from __future__ import annotations

from pathlib import Path

import msgspec

from core.data_format import SHARED_FORMAT_MAX, SHARED_FORMAT_MIN
from core.installation import Config, Installation
from core.rpc.membership import Member
from ringstack.cli.cluster.node import store_join_response
from ringstack.machine.init_data_dir import install
from ringstack.machine.ports import free_port
from ringstack.noded import certificate_authority, join_token, primary, wire

NOW_US = 1_000_000_000


def create_primary(data: Path, listen: str = "127.0.0.1:7100") -> Installation:
    installation = Installation(data)
    install(
        installation,
        devices=("3",),
        listen="127.0.0.1",
        object_port=free_port("127.0.0.1"),
        api_port=free_port("127.0.0.1"),
        proxy_count=1,
        node="alpha",
        cluster_listen=listen,
    )
    return installation


def build_join_request(
    installation: Installation, name: str, token: str, listen: str = "127.0.0.1:7200"
) -> wire.JoinRequest:
    return wire.JoinRequest(
        join_token.decode_token(token)[1],
        Member(name, f"tls:{listen}", 2, 1),
        certificate_authority.ensure_node_key(installation.identity),
        ("/disks/0", "/disks/1"),
        None,
        False,
        SHARED_FORMAT_MIN,
        newest_format=SHARED_FORMAT_MAX,
    )


def add_node(
    alpha: Installation, data: Path, name: str, listen: str = "127.0.0.1:7200"
) -> Installation:
    """Join a new node using a token from the primary node."""
    installation = Installation(data)
    token = primary.create_token(alpha, NOW_US)
    join_response = primary.admit(
        alpha, build_join_request(installation, name, token, listen), NOW_US
    )
    config = msgspec.structs.replace(alpha.config(), node=name, cluster_listen=listen, zone=2)
    pem = primary.authority_pem(alpha.identity)
    store_join_response(installation, config, pem, join_response)
    return installation


def config_of(alpha: Installation) -> Config:
    return alpha.config()
