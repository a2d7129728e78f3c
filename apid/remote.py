"""The control plane's external dependencies: real daemons or simulated ones."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from authd.service import Service
from blockd import settings
from blockd.backup.s3_target import S3Chunks
from blockd.backup.swift_target import SwiftChunks
from blockd.contract import Chunks, Nodes
from computed.remote import HostAgents
from core.auth.service_token import ServiceIdentity
from core.installation import Config, Installation
from core.installation import local_url as near_url
from meterd.contract import Measures
from meterd.service import AccountOf
from volume.contract import Volumes


class Remote(NamedTuple):
    """Clients for everything outside the API process.

    Attributes:
        volumes_of: Returns the volumes of a service, by service name.
        nodes: The nodes that serve volumes.
        chunks: The backup storage.
        daemons: The host agents.
        measures: The store of metric points.
        account_of: Returns a project's object usage, if there is an object store.
    """

    volumes_of: Callable[[str], Volumes]
    nodes: Nodes
    chunks: Chunks
    daemons: HostAgents
    measures: Measures
    account_of: AccountOf | None = None


def open_chunks(identity_service: Service, installation: Installation, config: Config) -> Chunks:
    """Return the backup storage: the cloud's object store, or a configured target."""
    target = settings.load(installation.policy / settings.FILE).backup_target
    if target is not None:
        return S3Chunks(identity_service.env, target)
    local_url = near_url(config, config.object_port)
    return SwiftChunks(local_url, ServiceIdentity(identity_service.env, identity_service.keyring))
