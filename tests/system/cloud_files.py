"""The files and credentials of a running cloud."""

from __future__ import annotations

from pathlib import Path

from tests.support.running_cloud import RunningCloud


def file_contents(root: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in root.rglob("*") if path.is_file()}


def credentials(cloud: RunningCloud) -> dict[str, str]:
    names = {name.removeprefix("OS_").lower(): value for name, value in cloud.env.items()}
    fields = ("auth_url", "username", "password", "project_name", "user_domain_id")
    return {
        **{name: names[name] for name in (*fields, "project_domain_id")},
        "region_name": names["region_name"],
    }
