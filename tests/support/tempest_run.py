"""Runner for Tempest, OpenStack's conformance suite, installed in `.venv/tempest`."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Protocol

from tests.support import tool_install

ROOT = Path(__file__).parents[2]
VENV = ROOT / ".venv" / "tempest"
TEMPEST = "tempest==47.0.0"
SERVICES = ("swift", "glance", "cinder", "nova", "neutron")
RESULT = re.compile(
    r"^\{\d+\} (?P<name>(?:setUpClass \(|tearDownClass \()?[\w.]+)"
    r".*\.\.\. (?P<result>ok|FAILED|SKIPPED)",
    re.MULTILINE,
)
Section = Mapping[str, object]


class CloudCredentials(Protocol):
    """A cloud that provides administrator credentials."""

    @property
    def env(self) -> Mapping[str, str]:
        """The credentials as OpenStack client environment variables."""
        ...


def configuration(
    cloud: CloudCredentials, workspace: Path, *services: str, **sections: Section
) -> str:
    """Return a tempest.conf with dynamic credentials, the services and extra settings.

    In section names, `_feature_enabled` is converted to `-feature-enabled`.
    """
    env = cloud.env
    region = env["OS_REGION_NAME"]
    defaults: dict[str, Section] = {
        "DEFAULT": {"log_dir": workspace / "logs"},
        "oslo_concurrency": {"lock_path": workspace / "lock"},
        "auth": {
            "use_dynamic_credentials": True,
            "admin_username": env["OS_USERNAME"],
            "admin_password": env["OS_PASSWORD"],
            "admin_project_name": env["OS_PROJECT_NAME"],
            "admin_domain_name": "Default",
            "admin_user_domain_name": "Default",
            "admin_project_domain_name": "Default",
            "create_isolated_networks": "neutron" in services,
        },
        "identity": {
            "uri_v3": env["OS_AUTH_URL"],
            "auth_version": "v3",
            "region": region,
            "v3_endpoint_type": "public",
        },
        "identity_feature_enabled": {"api_v2": False},
        "service_available": {name: name in services for name in (*SERVICES, "horizon")},
        "image": {"region": region},
        "volume": {"region": region},
        "compute": {"region": region},
        "network": {"region": region},
    }
    lines = []
    for name in defaults | sections:
        title = name.replace("_feature_enabled", "-feature-enabled")
        lines.append(f"[{title}]")
        values = {**defaults.get(name, {}), **sections.get(name, {})}
        lines += [f"{key} = {value}" for key, value in values.items()]
    return "\n".join(lines) + "\n"


def run(
    workspace: Path,
    configuration: str,
    regex: str,
    *,
    concurrency: int,
    timeout_s: float,
    inside: Sequence[str] = (),
    tools: Path | None = None,
) -> tuple[dict[str, str], str]:
    """Run Tempest and return its results and full output.

    Results (`ok`, `FAILED` or `SKIPPED`) are keyed by test or class setup name.

    `inside` is the command prefix for running on the cloud's machine, if that is not this one.
    `tools` is the directory of an alternative Tempest.
    """
    # Tempest keeps its list of workspaces in HOME.
    environment = {**os.environ, "HOME": str(workspace.parent)}
    tempest = (tools or tool_install.environment(VENV, TEMPEST)) / "tempest"
    subprocess.run(
        [tempest, "init", workspace], check=True, capture_output=True, env=environment, timeout=120
    )
    (workspace / "etc" / "tempest.conf").write_text(configuration)
    result = subprocess.run(
        [*inside, tempest, "run", "--regex", regex, "--concurrency", str(concurrency)],
        cwd=workspace,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
        timeout=timeout_s,
    )
    output = result.stdout + result.stderr
    (workspace / "output.log").write_text(output)
    return {match["name"]: match["result"] for match in RESULT.finditer(result.stdout)}, output
