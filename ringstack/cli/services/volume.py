"""The `ringstack volume` commands, which expose volumes as devices or NBD URIs.

A volume is attached through the Block Storage API, so that the attachment is visible to all
clients, and is served by this machine's block daemon.

The device is the kernel's NBD client if available, and otherwise a loop device over an `nbdfuse`
file. In the latter case, the retry filter of `nbdkit` waits for a restarting daemon.

Attachments are recorded on disk, so that `attach` reuses the attachment after a machine crash and
`detach` finds all resources.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote

import click
import msgspec

from blockd.agent.rpc import DaemonExports
from blockd.contract import Limits
from blockd.nbd.export import derive_secret
from core.auth.keyring import Keyring
from core.auth.service_token import PROJECT_ID, ServiceIdentity
from core.errors import Conflict, NotFound, Refused, RingstackError, Unavailable
from core.http.client import Reply
from core.installation import Installation
from core.real import RealEnv, write_durably
from core.rpc.service_client import ServiceLink
from ringstack.cli.cluster.ring_view import format_bytes
from ringstack.cli.options import data_option, json_option
from ringstack.machine.volume_attachment import (
    LocalAttachment,
    check_root,
    check_tools,
    create_device,
    devices_of,
    is_alive,
    list_attachments,
    remove_device,
    save_attachment,
    state_path,
    uri_of,
)
from ringstack.machine.volume_attachment import mounted_on as mounted

MICROVERSION = "volume 3.54"
CREATE_TIMEOUT_S = 30.0
SOCKET_BYTES_MAX = 107  # Size of sun_path on Linux, excluding the terminating NUL.
T = TypeVar("T")


@click.group()
def volume() -> None:
    """Attach volumes to this machine as block devices, or export them over NBD."""


read_only_option = click.option("--read-only", is_flag=True, help="Reject writes.")
at_option = click.option(
    "--at",
    metavar="TIME",
    help=(
        "Read-only view at a point in time (2026-01-31T12:00:00, or -90s) within the "
        "volume's retention window."
    ),
)
snapshot_option = click.option(
    "--snapshot", metavar="ID", help="Use this snapshot of the volume, read-only."
)


@volume.command()
@data_option
@json_option
@click.argument("name")
@read_only_option
@snapshot_option
@at_option
@click.option(
    "--tls", is_flag=True, help="Print a network address that uses TLS, and create its key file."
)
def export(
    data: Path,
    name: str,
    *,
    as_json: bool,
    read_only: bool,
    snapshot: str | None,
    at: str | None,
    tls: bool,
) -> None:
    """Export volume NAME (or ID) and print its NBD address, for qemu-img or nbdcopy."""
    installation = Installation(data)
    attachment = ensure_attachment(
        installation, name, read_only=read_only, snapshot=snapshot, at=at
    )
    uri = tls_uri_of(installation, attachment) if tls else uri_of(attachment)
    click.echo(json.dumps({**msgspec.to_builtins(attachment), "uri": uri}) if as_json else uri)


@volume.command()
@data_option
@json_option
@click.argument("name")
@read_only_option
@snapshot_option
@at_option
def attach(
    data: Path, name: str, *, as_json: bool, read_only: bool, snapshot: str | None, at: str | None
) -> None:
    """Attach volume NAME (or ID) to this machine and print the block device path."""
    installation = Installation(data)
    check_root()
    check_tools()
    existing_ids = {existing.attachment_id for existing in list_attachments(installation)}
    attachment = ensure_attachment(
        installation, name, read_only=read_only, snapshot=snapshot, at=at
    )
    if not is_alive(installation, attachment):
        remove_device(installation, attachment)
        try:
            create_device(installation, attachment, read_only=read_only or bool(snapshot or at))
        except RingstackError:
            # Otherwise the volume would stay `in-use` without a client.
            if attachment.attachment_id not in existing_ids:
                end_attachment(installation, attachment)
            raise
        save_attachment(installation, attachment)
    click.echo(json.dumps(msgspec.to_builtins(attachment)) if as_json else attachment.device)


@volume.command()
@data_option
@click.argument("name")
def detach(data: Path, name: str) -> None:
    """Detach a volume after `attach` or `export`. Fails if the device is mounted."""
    installation = Installation(data)
    matches = [
        attachment
        for attachment in list_attachments(installation)
        if name in {attachment.name, attachment.volume_id, attachment.attachment_id}
    ]
    if not matches:
        raise NotFound(
            "NotAttached", f"{name} was not attached to this machine with `ringstack volume`"
        )
    if len({attachment.volume_id for attachment in matches}) > 1:
        raise Conflict(
            "ManyVolumes", f"more than one volume was attached as {name}: use the volume ID"
        )
    for attachment in matches:
        for device in devices_of(installation, attachment):
            if mounted_on := mounted(device):
                raise Conflict("Mounted", f"{device} is mounted on {mounted_on}: unmount it first")
        end_attachment(installation, attachment)
    click.echo(f"{name} is detached")


@volume.command()
@data_option
@json_option
def exports(data: Path, *, as_json: bool) -> None:
    """List the exports of this machine's block daemon."""
    rows = run_with_client(Installation(data), lambda api: api.daemon.rows())
    if as_json:
        click.echo(json.dumps([msgspec.to_builtins(row) for row in rows]))
        return
    for row in rows:
        mode = "read-only" if row.read_only else "read-write"
        click.echo(
            f"{row.name}  {format_bytes(row.size):>9}  {mode:<10} {row.clients} clients"
            f"  volume {row.volume_id}"
        )


# -- API and block daemon -------------------------------------------------------------------------


class VolumeClient:
    """Clients for the Block Storage API and this machine's block daemon."""

    def __init__(self, installation: Installation) -> None:
        config = installation.config()
        env = RealEnv()
        keyring = Keyring(installation.keys)
        keyring.load()
        self._service = ServiceIdentity(env, keyring)
        self._api = ServiceLink.to_api(env, installation)
        self.node = config.node
        self.daemon = DaemonExports(
            env, installation.block_socket, installation.secrets().cluster_key
        )

    async def _call(self, method: str, path: str, body: Any = None) -> Reply:
        headers = {
            "X-Auth-Token": self._service.token(),
            "OpenStack-API-Version": MICROVERSION,
        }
        path = f"/volume/v3/{PROJECT_ID}{path}"
        return await self._api.call(method, path, body, headers=headers)

    def stop(self) -> None:
        """Close the connections to the API and the daemon."""
        self._api.close()
        self.daemon.stop()

    async def find(self, name: str) -> dict[str, Any]:
        """Return a volume by ID or unique name.

        Raises:
            NotFound: No volume matches.
            Conflict: Several volumes have the name.
            Unavailable: The API is unreachable.
        """
        reply = await self._call("GET", f"/volumes/{quote(name, safe='')}")
        if reply.status == 200:
            return dict(reply.json()["volume"])
        reply = await self._call(
            "GET", f"/volumes/detail?all_tenants=1&name={quote(name, safe='')}"
        )
        rows = checked_body(reply)["volumes"]
        if not rows:
            raise NotFound("NoSuchVolume", f"there is no volume {name}")
        if len(rows) > 1:
            raise Conflict(
                "ManyVolumes", f"{len(rows)} volumes are named {name}: use the volume ID"
            )
        return dict(rows[0])

    async def create(self, name: str, size: int) -> None:
        """Create a volume in the service project and wait until it is available.

        Raises:
            Refused: The API rejected the request.
            Unavailable: The volume did not become available.
        """
        body = {"volume": {"name": name, "size": size}}
        created = checked_body(await self._call("POST", "/volumes", body))["volume"]
        loop = asyncio.get_running_loop()
        deadline = loop.time() + CREATE_TIMEOUT_S
        row = await self.find(created["id"])
        while row["status"] == "creating" and loop.time() < deadline:
            await asyncio.sleep(0.05)
            row = await self.find(created["id"])
        if row["status"] != "available":
            raise Unavailable("BlockStorage", f"volume {name} is {row['status']}")

    async def delete(self, name: str) -> None:
        """Delete a volume by ID or name."""
        row = await self.find(name)
        checked_body(await self._call("DELETE", f"/volumes/{row['id']}"))

    async def attach(self, row: dict[str, Any], *, read_only: bool) -> LocalAttachment:
        """Attach a volume to this machine through the API."""
        connector = {"host": self.node, "platform": os.uname().machine, "os_type": "linux"}
        request = {
            "volume_uuid": row["id"],
            "connector": connector,
            "mode": "ro" if read_only else "rw",
        }
        attachment = checked_body(
            await self._call("POST", "/attachments", {"attachment": request})
        )["attachment"]
        info = attachment["connection_info"]
        info = info.get("data") or info
        socket, export_name = info.get("unix_socket", ""), info.get("export", "")
        try:
            checked_body(
                await self._call(
                    "POST", f"/attachments/{attachment['id']}/action", {"os-complete": {}}
                )
            )
        except RingstackError:
            await self._call("DELETE", f"/attachments/{attachment['id']}")
            raise
        return LocalAttachment(
            row["id"],
            row["name"] or row["id"],
            attachment["id"],
            socket,
            export_name,
            host=info.get("host", ""),
            port=info.get("port", 0),
            read_only=read_only,
        )

    async def open_view(
        self, row: dict[str, Any], snapshot: str | None, time_us: int
    ) -> LocalAttachment:
        """Export a read-only view of a snapshot or past time, without an attachment."""
        name = f"view-{snapshot or time_us}"[:64]
        kind, resource_id = ("volume", row["id"]) if snapshot is None else ("snapshot", snapshot)
        resource = checked_body(await self._call("GET", f"/{kind}s/{quote(resource_id, safe='')}"))[
            kind
        ]
        if resource.get("volume_id", row["id"]) != row["id"]:
            raise NotFound("NoSuchSnapshot", f"volume {row['id']} has no snapshot {snapshot}")
        info = await self.daemon.open(
            resource["ringstack:engine_id"],
            name,
            read_only=True,
            limits=Limits(),
            snapshot_id=resource.get("ringstack:engine_snapshot_id") or "",
            time_us=time_us,
        )
        return LocalAttachment(
            row["id"],
            name,
            name,
            info.unix_socket,
            info.export,
            host=info.host,
            port=info.port,
            read_only=True,
            view=True,
        )

    async def release(self, attachment: LocalAttachment) -> None:
        """Delete a volume attachment, or close a read-only export created by `open_view`.

        It is not an error if the attachment or export no longer exists.
        """
        if attachment.view:
            await self.daemon.close(attachment.attachment_id)
            return
        reply = await self._call("DELETE", f"/attachments/{attachment.attachment_id}")
        if reply.status != 404:
            checked_body(reply)


def checked_body(reply: Reply) -> Any:
    """Return a successful reply's body. Raise Unavailable for 5xx, and otherwise Refused."""
    body = reply.json() or {}
    if reply.status < 300:
        return body
    fault: Any = next(iter(body.values()), {}) if isinstance(body, dict) else {}
    message = fault.get("message") if isinstance(fault, dict) else None
    text = str(message or f"the Block Storage API returned HTTP {reply.status}")
    if reply.status >= 500:
        raise Unavailable("BlockStorage", text)
    raise Refused("BlockStorage", text)


def run_with_client(
    installation: Installation, action: Callable[[VolumeClient], Awaitable[T]]
) -> T:
    """Run `action` with clients for the API and the block daemon, and return its result."""

    async def body() -> T:
        client = VolumeClient(installation)
        client.daemon.start()
        try:
            return await action(client)
        finally:
            client.stop()

    return asyncio.run(body())


def end_attachment(installation: Installation, attachment: LocalAttachment) -> None:
    """Detach a volume or read-only export, and remove its local block device and state files."""
    remove_device(installation, attachment)
    run_with_client(installation, lambda client: client.release(attachment))
    state_path(installation, attachment).unlink(missing_ok=True)
    state_path(installation, attachment).with_suffix(".psk").unlink(missing_ok=True)


@contextmanager
def scratch_volume(installation: Installation, name: str, size: int) -> Iterator[None]:
    """Create a temporary volume of `size` GiB and delete it on exit."""
    run_with_client(installation, lambda client: client.create(name, size))
    try:
        yield
    finally:
        run_with_client(installation, lambda client: client.delete(name))


def ensure_attachment(
    installation: Installation, name: str, *, read_only: bool, snapshot: str | None, at: str | None
) -> LocalAttachment:
    """Return this machine's attachment of a volume, creating it if necessary."""
    view = snapshot is not None or at is not None
    if not view and (existing := find_attachment(installation, name)) is not None:
        if existing.read_only != read_only:
            mode = "read-only" if existing.read_only else "read-write"
            raise Conflict("Attached", f"{name} is attached {mode}: detach it first")
        return existing

    async def work(client: VolumeClient) -> LocalAttachment:
        row = await client.find(name)
        if view:
            return await client.open_view(row, snapshot, 0 if at is None else parse_time_us(at))
        return await client.attach(row, read_only=read_only)

    attachment = run_with_client(installation, work)
    try:
        if not attachment.socket:
            raise Unavailable("NoSocket", "the volume is served on another machine")
        save_attachment(installation, attachment)
    except BaseException:  # An unrecorded attachment could never be detached by this command.
        run_with_client(installation, lambda client: client.release(attachment))
        raise
    if len(attachment.socket.encode()) > SOCKET_BYTES_MAX:
        click.echo(
            (
                f"the socket path {attachment.socket} is too long for most tools: use --tls, "
                "or a shorter data directory"
            ),
            err=True,
        )
    return attachment


def find_attachment(installation: Installation, name: str) -> LocalAttachment | None:
    """Return the local attachment of the volume that currently has this name or ID.

    Names can change and be reused, so the API resolves them. Raises the same errors as
    `VolumeClient.find`.
    """
    by_volume_id = {
        attachment.volume_id: attachment
        for attachment in list_attachments(installation)
        if not attachment.view
    }
    if not by_volume_id or name in by_volume_id:
        return by_volume_id.get(name)
    return by_volume_id.get(
        str(run_with_client(installation, lambda client: client.find(name))["id"])
    )


def tls_uri_of(installation: Installation, attachment: LocalAttachment) -> str:
    """Return the `nbds` URI of an attachment, and write its key to a private file."""
    path = installation.data / "block" / "attached" / f"{attachment.attachment_id}.psk"
    secret = derive_secret(installation.secrets().cluster_key, attachment.export)
    write_durably(path, f"{attachment.export}:{secret.hex()}\n".encode())
    export, host = (
        quote(attachment.export, safe=""),
        f"[{attachment.host}]" if ":" in attachment.host else attachment.host,
    )
    return f"nbds://{export}@{host}:{attachment.port}/{export}?tls-psk-file={quote(str(path))}"


def parse_time_us(text: str, now: Callable[[], float] = time.time) -> int:
    """Parse an ISO 8601 or relative time into microseconds since the Unix epoch.

    A relative time such as `-90s` uses the unit s, m, h or d.

    Raises:
        Refused: The string is not a valid time.
    """
    units = {"s": 1, "m": 60, "h": 3600, "d": 86400}
    try:
        if text.startswith("-") and text[-1] in units:
            return int((now() - float(text[1:-1]) * units[text[-1]]) * 1e6)
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise Refused(
            "BadTime",
            f"{text} is not a valid time: use a value such as 2026-01-31T12:00:00 or -90s",
        ) from None
    return int((moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp() * 1e6)
