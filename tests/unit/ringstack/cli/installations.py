"""Data directories that are installed with given command-line options."""

from __future__ import annotations

from pathlib import Path

from core.installation import Installation
from ringstack.cli.cloud.apply_settings import apply_settings, check_unchanged, resolve
from ringstack.machine.init_data_dir import REGION, install
from ringstack.machine.ports import free_port


def install_cloud(data: Path, *devices: str, region: str = REGION) -> Installation:
    installation = Installation(data)
    install(
        installation,
        devices=devices,
        listen="127.0.0.1",
        object_port=free_port("127.0.0.1"),
        api_port=free_port("127.0.0.1"),
        proxy_count=2,
        region=region,
    )
    return installation


def apply_options(installation: Installation, **options: object) -> None:
    """Apply settings as the options of `ringstack up` do, without starting the cloud."""
    apply_settings(resolve(installation, options))


def check_running(installation: Installation, **options: object) -> None:
    """Check settings as the options of `ringstack up` are checked while the cloud runs."""
    check_unchanged(resolve(installation, options))
