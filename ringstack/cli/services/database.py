"""The `ringstack database` commands, for the features that `openstack database` lacks."""

from __future__ import annotations

import asyncio
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import click

from core.errors import Conflict, NotFound, Refused, Unavailable
from core.installation import Installation
from ringstack.cli.api_client import Body, OpenStack
from ringstack.cli.options import data_option
from ringstack.cli.services.volume import parse_time_us
from ringstack.dashboard.connection_string import connection_string, default_login

POLL_INTERVAL_S = 0.5
PROGRESS_INTERVAL_S = 15


class DatabaseClient:
    """A client for the database instances of the administrator's project."""

    def __init__(self, api: OpenStack) -> None:
        self._api = api

    async def call(self, method: str, path: str, body: Body | None = None) -> Body:
        """Send a request to a path below the project's URL. Raises as `OpenStack.call` does."""
        return await self._api.call(method, f"/database/v1.0/{self._api.project_id}{path}", body)

    async def find(self, name: str) -> Body:
        """Return the instance with this ID or name. Raises NotFound or Conflict."""
        matches: list[Body] = []
        queries = [""]
        while queries:
            page = await self.call("GET", f"/instances/detail?{queries[0]}")
            matches += (item for item in page["instances"] if name in {item["id"], item["name"]})
            links = (link for link in page.get("links", ()) if link["rel"] == "next")
            queries = [link["href"].partition("?")[2] for link in links]
        if not matches:
            text = f"there is no database instance {name}: see `openstack database instance list`"
            raise NotFound("NoSuchInstance", text)
        if len(matches) > 1:
            text = f"{len(matches)} database instances are named {name}: use the instance ID"
            raise Conflict("ManyInstances", text)
        return matches[0]

    async def wait_until_built(self, instance: Body) -> Body:
        """Return the instance once it is active, and print progress. Raises Refused if it fails.

        There is no timeout, because the service ends a build that misses its deadline.
        """
        began, reports = time.monotonic(), 0
        while instance["status"] == "BUILD":
            await asyncio.sleep(POLL_INTERVAL_S)
            instance = (await self.call("GET", f"/instances/{instance['id']}"))["instance"]
            if (elapsed_s := time.monotonic() - began) // PROGRESS_INTERVAL_S > reports:
                reports += 1
                click.echo(f"waiting for the database to start ({elapsed_s:.0f} s)", err=True)
        if instance["status"] in {"ERROR", "SHUTDOWN"}:
            reason = instance.get("fault", {}).get("message", f"status {instance['status']}")
            remedy = f"delete it with `openstack database instance delete {instance['id']}`"
            raise Refused("Failed", f"{instance['name']} did not start ({reason}): {remedy}")
        click.echo(f"{instance['name']} is ready after {time.monotonic() - began:.0f} s", err=True)
        return instance

    async def save_ca_certificate(self, path: Path | None) -> str:
        """Write the CA certificate to a file and return its absolute path, or "" for None."""
        if path is None:
            return ""
        certificate = (await self.call("GET", "/ca-certificate"))["ca_certificate"]["pem"]
        await asyncio.to_thread(path.write_text, certificate)
        return str(await asyncio.to_thread(path.absolute))

    async def connection_string(self, instance: Body, user: str = "", ca_file: str = "") -> str:
        """Return the connection string of a user, by default the first one with a database."""
        path = f"/instances/{instance['id']}/users"
        users = (await self.call("GET", path))["users"]
        if user:
            matches = [candidate for candidate in users if candidate["name"] == user]
            users = matches or [{"name": user, "databases": []}]
        if uri := connection_string(instance, *default_login(users), ca_file):
            return uri
        raise Unavailable("NoAddress", f"{instance['name']} has no IP address yet")


async def _log_in(data: Path) -> DatabaseClient:
    api = OpenStack(Installation(data))
    await api.log_in()
    return DatabaseClient(api)


def _iso_time(text: str) -> str:
    try:
        moment = datetime.fromtimestamp(0, UTC) + timedelta(microseconds=parse_time_us(text))
    except OverflowError:
        raise Refused("BadTime", f"{text} is out of range: use a value such as -90s") from None
    return moment.isoformat().replace("+00:00", "Z")


@click.group()
def database() -> None:
    """Branch database instances of the admin project, and print their connection strings.

    Use `openstack database` for all other operations.
    """


user_option = click.option(
    "--user", default="", help="User in the connection string. Default: the first with a database."
)
ca_file_option = click.option(
    "--ca-file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write the CA certificate to this file, and make the client verify the server with it.",
)


@database.command()
@data_option
@click.argument("source")
@click.argument("name")
@click.option(
    "--at",
    metavar="TIME",
    help="Restore this point in time (2026-01-31T12:00:00 in UTC, or -90s) instead of the present.",
)
@user_option
@ca_file_option
def branch(
    data: Path, source: str, name: str, *, at: str | None, user: str, ca_file: Path | None
) -> None:
    """Create instance NAME as a copy-on-write copy of SOURCE, and print its connection string."""
    point = {} if at is None else {"time": _iso_time(at)}

    async def run() -> str:
        client = await _log_in(data)
        original = await client.find(source)
        ca_path = await client.save_ca_certificate(ca_file)  # A bad path creates no instance.
        point["instanceRef"] = original["id"]
        body = {"instance": {"name": name, "restorePoint": point, "access": original["access"]}}
        instance = (await client.call("POST", "/instances", body))["instance"]
        moment = f" as of {point['time']}" if at else ""
        click.echo(f"creating {name} ({instance['id']}) from {source}{moment}", err=True)
        return await client.connection_string(
            await client.wait_until_built(instance), user, ca_path
        )

    click.echo(asyncio.run(run()))


@database.command()
@data_option
@click.argument("name")
@user_option
@ca_file_option
def connection(data: Path, name: str, *, user: str, ca_file: Path | None) -> None:
    """Print the connection string of instance NAME (or ID). It contains no password."""

    async def run() -> str:
        client = await _log_in(data)
        instance = await client.find(name)
        ca_path = await client.save_ca_certificate(ca_file)
        return await client.connection_string(instance, user, ca_path)

    click.echo(asyncio.run(run()))
