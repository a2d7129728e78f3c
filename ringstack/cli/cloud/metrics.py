"""The `ringstack metrics` commands, which connect Prometheus to a node."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click
import msgspec
import yaml

from core.auth.metrics_token import KIND, current_token
from core.errors import Conflict, Refused, Unavailable
from core.http.client import Client
from core.installation import Config, Installation, host_of
from core.runtime.daemon_state import DaemonState
from ringstack.cli.options import data_option
from ringstack.machine.certificate import uses_self_signed_certificate
from ringstack.machine.certificate_bundle import trusted_certificates
from ringstack.machine.metrics_port import metrics_address

JOB = "ringstack"
SCRAPE_INTERVAL = "30s"
SHOW_TIMEOUT_S = 30.0
WILDCARDS = frozenset({"0.0.0.0", "::"})  # noqa: S104

# These files are for Prometheus, so this user may be unable to read them.
absolute_path = click.Path(dir_okay=False, readable=False, resolve_path=True)


@click.group()
def metrics() -> None:
    """Show this node's metrics, and configure Prometheus to scrape them."""


@metrics.command("config")
@data_option
@click.option(
    "--target", "others", multiple=True, metavar="HOST:PORT", help="Also scrape this other node."
)
@click.option("--token-file", type=absolute_path, help="Refer to this file instead of the token.")
@click.option("--ca-file", type=absolute_path, help="The certificate that Prometheus trusts.")
def print_config(
    data: Path, others: tuple[str, ...], token_file: str | None, ca_file: str | None
) -> None:
    """Print a Prometheus scrape configuration.

    The output contains the bearer token, unless --token-file is given.
    """
    installation = Installation(data)
    job = scrape_job(installation, others, token_file, ca_file)
    click.echo(yaml.safe_dump({"scrape_configs": [job]}, sort_keys=False), nl=False)
    _, port = metrics_address(installation.config())
    if (active_port := _active_port(installation)) not in {None, port}:
        click.echo(
            f"warning: /metrics is on port {active_port} until the next start, because port {port} "
            "was in use: free that port, or set metrics.port",
            err=True,
        )


@metrics.command()
@data_option
def token(data: Path) -> None:
    """Print the bearer token, which is the same on all nodes and grants only the metrics."""
    click.echo(current_token(Installation(data)))


@metrics.command()
@data_option
def rotate(data: Path) -> None:
    """Replace the bearer token. Within seconds, all nodes reject the previous token."""
    from ringstack.noded import key_rotation

    key_rotation.rotate(Installation(data), KIND)
    click.echo("the token was replaced: give Prometheus the output of `ringstack metrics token`")


@metrics.command()
@data_option
def show(data: Path) -> None:
    """Print the current metrics of this node, as Prometheus receives them."""
    installation = Installation(data)
    config = installation.config()
    if installation.supervisor_pid() is None:
        raise Conflict("NotRunning", "the cloud is not running; start it with `ringstack up`")
    host, port = metrics_address(config)
    local_host = host_of(msgspec.structs.replace(config, listen=host))
    # Like the client ports, the endpoint accepts plain HTTP from its own machine.
    client = Client(f"http://{local_host}:{_active_port(installation) or port}")
    headers = {"Authorization": f"Bearer {current_token(installation)}"}
    reply = asyncio.run(client.call("GET", "/metrics", headers=headers, timeout_s=SHOW_TIMEOUT_S))
    if reply.status != 200:
        raise Unavailable(
            "NoMetrics", f"/metrics returned status {reply.status}; see `ringstack logs noded`"
        )
    click.echo(reply.body, nl=False)


def scrape_job(
    installation: Installation, others: Sequence[str], token_file: str | None, ca_file: str | None
) -> dict[str, Any]:
    """Return the entry of `scrape_configs` for this node and the `others` (HOST:PORT).

    Raises:
        Conflict: The cloud has not chosen its metrics port yet.
        Refused: `ca_file` is given, but the cloud has no certificate.
    """
    config = installation.config()
    if ca_file and not config.certificate:
        raise Refused("NoCertificate", "--ca-file needs a cloud with HTTPS: omit the option")
    credentials = (
        {"credentials_file": token_file}
        if token_file
        else {"credentials": current_token(installation)}
    )
    job: dict[str, Any] = {
        "job_name": JOB,
        "scrape_interval": SCRAPE_INTERVAL,
        "scheme": "https" if config.certificate else "http",
        "authorization": credentials,
        "static_configs": [{"targets": [_target(config), *others]}],
    }
    tls: dict[str, str | None] = {"ca_file": ca_file}
    if uses_self_signed_certificate(installation, config):
        # Every generated certificate has this name, independent of the listening address.
        tls = {
            "ca_file": ca_file or trusted_certificates(installation, config),
            "server_name": "localhost",
        }
    elif config.certificate and config.public_url:
        tls["server_name"] = urlsplit(config.public_url).hostname
    if tls := {key: value for key, value in tls.items() if value}:
        job["tls_config"] = tls
    return job


def _target(config: Config) -> str:
    host, port = metrics_address(config)
    if not port:
        raise Conflict("NoPort", "the first start chooses the metrics port: run `ringstack up`")
    if host in WILDCARDS:
        host = (config.cluster_listen or "").rpartition(":")[0].strip("[]") or socket.getfqdn()
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _active_port(installation: Installation) -> int | None:
    """Return the port that the running node daemon has reported, if any."""
    if installation.supervisor_pid() is None or not installation.state_file.exists():
        return None
    states = msgspec.json.decode(installation.state_file.read_bytes(), type=list[DaemonState])
    return next((row.ports["prometheus"] for row in states if "prometheus" in row.ports), None)
