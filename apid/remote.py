"""What the control plane reaches outside its process: the daemons of a cloud, or what stands for them in the simulator."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from authd.service import Service
from blockd import settings
from blockd.backup.s3_target import S3Chunks
from blockd.backup.swift_target import SwiftChunks
from blockd.contract import Chunks, Nodes
from computed.remote import Daemons
from core.auth.service_token import ServiceIdentity
from core.installation import Config, Installation, near_url
from meterd.contract import Measures
from meterd.service import AccountOf
from volume.contract import Volumes


class Remote(NamedTuple):
    """The volumes that a service keeps, by its name; the nodes that serve them; where backups go; the agents of hosts; points of metrics.

    And what projects keep as objects, where there is an object store.
    """

    volumes_of: Callable[[str], Volumes]
    nodes: Nodes
    chunks: Chunks
    daemons: Daemons
    measures: Measures
    account_of: AccountOf | None = None


def open_chunks(authority: Service, installation: Installation, config: Config) -> Chunks:
    """Where backups go: the cloud's own object store, unless the operator names another."""
    target = settings.load(installation.policy / settings.FILE).backup_target
    if target is not None:
        return S3Chunks(authority.env, target)
    own = near_url(config, config.object_port)
    return SwiftChunks(own, ServiceIdentity(authority.env, authority.keyring))
