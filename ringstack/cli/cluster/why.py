"""The `ringstack why` commands, which explain placement and access decisions.

- `why server NAME` shows the hosts that the scheduler considered for a server, and each filter's
  result.
- `why request ID` shows the policy, grant or rule that allowed or denied a request.
- `why object CONTAINER NAME` queries the running cloud for an object's partition, epoch and
  devices. It shows which devices hold the register and the body's pieces, and the pending repairs.
"""

from __future__ import annotations

import asyncio
import json
import re
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click

from core.errors import Conflict, NotFound
from core.installation import Installation
from core.real import RealEnv
from core.rpc.service_client import ServiceLink
from ring.store import RingStore
from ringstack.apid.operate.slow_requests import find_request
from ringstack.apid.operate.why_object import explain
from ringstack.cli.api_client import OpenStack, checked_body
from ringstack.cli.cloud.log_format import escape
from ringstack.cli.cluster.rebalance import query_cluster
from ringstack.cli.options import data_option, json_option
from store.record import ObjectName


@click.group()
def why() -> None:
    """Explain object placement, server scheduling and request authorization."""


@why.command("object")
@data_option
@json_option
@click.option("--account", help="Storage account. [default: the administrator's]")
@click.argument("container")
@click.argument("name")
def of_object(data: Path, *, as_json: bool, account: str | None, container: str, name: str) -> None:
    """Explain the placement of object NAME in CONTAINER."""
    installation = Installation(data)
    object_name = ObjectName(account or installation.secrets().account, container, name)
    paused = RingStore(installation.ring).throttle().paused
    report = query_cluster(
        installation, lambda cluster: explain(cluster, object_name, paused=paused)
    )
    if report is None:
        raise Conflict("NotRunning", "the cloud is not running; start it with ringstack up")
    if as_json:
        click.echo(json.dumps(report, indent=2))
    else:
        show(report)


@why.command("server")
@data_option
@json_option
@click.argument("server")
def of_server(data: Path, *, as_json: bool, server: str) -> None:
    """Explain the scheduling decision for a server (name or ID)."""
    report = asyncio.run(_explain_server(Installation(data), server))
    if as_json:
        click.echo(json.dumps(report, indent=2))
        return
    where = f"is on {report['host']}" if report["host"] else "has no host"
    click.echo(f"server {report['server_id']} {where}; {report['host_count']} hosts are known")
    fault = report.get("fault") or {}
    if fault.get("message"):
        click.echo(f"fault: {fault['message']}")
    for reason in report["reasons"]:
        explanation = f"weight {reason['why']}" if reason["filter"] == "weight" else reason["why"]
        click.echo(f"  {reason['host']:<24} {reason['filter']:<18} {explanation}")
    if not report["reasons"]:
        click.echo("the scheduler has no record of this server")


@why.command("request")
@data_option
@json_option
@click.argument("request_id")
def of_request(data: Path, *, as_json: bool, request_id: str) -> None:
    """Explain the response to a request that this machine handled.

    The request ID is in the x-amz-request-id or X-Trans-Id response header.
    """
    trace = find_request(Installation(data).logs, request_id)
    if trace is None:
        text = (
            f"request {request_id} is not among the last few thousand requests of this machine; "
            "search the whole log with `ringstack logs --request-id`"
        )
        raise NotFound("NoSuchRequest", text)
    if as_json:
        click.echo(json.dumps(trace, indent=2))
        return
    user = f" as {trace['user']}" if trace["user"] else ""
    request = f"{trace['method']} {trace['path']} from {trace['peer']}{user}"
    click.echo(escape(f"{request}: {trace['status']}"))
    for reason in trace["said"]:
        click.echo(f"  {escape(reason)}")
    if not trace["said"]:
        click.echo(
            "  no policy, ACL or public access block was evaluated: the caller's role "
            "alone decided the request"
        )


async def _explain_server(installation: Installation, server: str) -> dict[str, Any]:
    api = ServiceLink.to_api(RealEnv(), installation)
    try:
        reply = await api.call("GET", f"/compute/why/{quote(server, safe='')}")
        if reply.status == 404:
            server_id = await _find_server_id(installation, server)
            reply = await api.call("GET", f"/compute/why/{server_id}")
    finally:
        api.close()
    report: dict[str, Any] = checked_body(reply)
    return report


async def _find_server_id(installation: Installation, name: str) -> str:
    """Return the ID of the only server with this name in any project.

    Raises:
        NotFound: No server has the name.
        Conflict: Several servers have the name.
    """
    cloud = OpenStack(installation)
    await cloud.log_in()
    pattern = quote(f"^{re.escape(name)}$", safe="")
    listing = await cloud.call("GET", f"/compute/v2.1/servers?all_tenants=True&name={pattern}")
    ids = [str(row["id"]) for row in listing["servers"] if row["name"] == name]
    if not ids:
        raise NotFound("NoSuchServer", f"there is no server {name}")
    if len(ids) > 1:
        raise Conflict("SeveralServers", f"more than one server is named {name}: {', '.join(ids)}")
    return ids[0]


def show(report: dict[str, Any]) -> None:
    """Print an object placement report."""
    object_name, register = report["object"], report["register"]
    if report["exists"]:
        click.echo(f"{object_name}: {report['size']} bytes, policy {report['policy']}")
    else:
        click.echo(f"{object_name}: there is no such object (showing the placement for this name)")
    moving = ", moving" if report["joint"] else ""
    click.echo(
        f"register: partition {register['partition']} of epoch {report['epoch']}, "
        f"replicas since epoch {register['since_epoch']}{moving}"
    )
    _show_copies(register)
    if report["inline"]:
        click.echo("body: inline in the register")
    for blob in report["blobs"]:
        click.echo(f"blob {blob['blob']}: {blob['length']} bytes, partition {blob['partition']}")
        _show_copies(blob)
    if report["blobs_left_out"]:
        click.echo(f"and {report['blobs_left_out']} more blobs")


def _show_copies(part: dict[str, Any]) -> None:
    for copy in part["copies"]:
        location = f"{copy['name']} on {copy['node']}, zone {copy['zone']}"
        click.echo(f"  {copy['state']:<7} {copy['role']:<11} {location}")
    click.echo(f"  next: {part['next']}")
