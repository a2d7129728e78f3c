"""The host's name and the paths of its guest-related files."""

from __future__ import annotations

import uuid
from dataclasses import dataclass
from pathlib import Path

from core.env import Env
from core.installation import Config, Installation, reachable_host
from core.real import make_directory, write_durably

DIRECTORY = "compute"


@dataclass(frozen=True)
class HostPaths:
    """Paths and names of one host."""

    host: str
    address: str
    directory: Path

    @classmethod
    def of(cls, installation: Installation, config: Config) -> HostPaths:
        """Return the paths for this machine, creating the compute directory."""
        directory = installation.data / DIRECTORY
        make_directory(directory)
        return cls(config.node, reachable_host(config), directory)

    @property
    def guest_dir(self) -> Path:
        """The directory for guests' sockets, logs and config drives."""
        return self.directory / "m"

    @property
    def command_log(self) -> Path:
        """The file that records completed commands."""
        return self.directory / "orders.json"

    def host_uuid(self, env: Env) -> str:
        """Return the host's UUID for libvirt, creating it at the first start."""
        path = self.directory / "host_uuid"
        if not path.exists():
            new_uuid = uuid.UUID(bytes=env.random_bytes(16), version=4)
            write_durably(path, str(new_uuid).encode())
        return path.read_text()
