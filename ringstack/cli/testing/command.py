"""The `ringstack test` commands, which start and control a temporary cloud."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from http.client import HTTPConnection, HTTPException, HTTPResponse
from pathlib import Path
from typing import IO, Any
from urllib.parse import urlsplit

import click

from core.errors import Refused, Unavailable, describe
from core.installation import TEST_CLOUD_MODULE, Installation
from core.runtime.parent_death import start_time_of
from ringstack.cli.options import credentials_option
from ringstack.testing import directory

TIMEOUT_S = 600.0
PORT = click.IntRange(0, 65535)
format_option = click.option(
    "--format", "form", type=click.Choice(["json", "sh"]), default="json", show_default=True
)


def print_credentials(description: dict[str, Any], form: str) -> None:
    """Print a cloud or a project as one line of JSON, or its variables as shell commands."""
    exports = (f"export {name}={shlex.quote(value)}" for name, value in description["env"].items())
    click.echo(json.dumps(description) if form == "json" else "\n".join(exports))


def _call(data: Path, method: str, path: str, body: str | IO[bytes] = "") -> HTTPResponse:
    """Send a request to the control API, or raise Refused if `data` holds no test cloud."""
    installation = Installation(data)
    if not installation.test_cloud_file.exists():
        text = "run `ringstack test start`, and select its directory with --data or RINGSTACK_DATA"
        raise Refused("NotTestCloud", f"{data} does not hold a test cloud: {text}")
    document = installation.test_cloud_file.read_text()
    if not document or installation.supervisor_pid() is None:
        raise Unavailable("NotRunning", f"the test cloud in {data} is not running")
    cloud = json.loads(document)
    size = len(body) if isinstance(body, str) else os.fstat(body.fileno()).st_size
    headers = {"Authorization": f"Bearer {cloud['control_token']}", "Content-Length": str(size)}
    connection = HTTPConnection(urlsplit(cloud["control_url"]).netloc, timeout=TIMEOUT_S)
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
    except (OSError, HTTPException) as error:
        raise Unavailable(
            "NoAnswer", f"the test cloud does not respond: {describe(error)}"
        ) from None
    if response.status != 200:
        raise Refused("Rejected", json.load(response)["error"])
    return response


@click.group()
def test() -> None:
    """Run a temporary cloud for the tests of your own software."""


@test.command()
@click.option("--detach", is_flag=True, help="Return when the cloud is ready.")
@click.option(
    "--parent", type=click.IntRange(1), metavar="PID", help="Stop when this process ends."
)
@format_option
@click.option("--listen", metavar="ADDR", help="[default: 127.0.0.1]")
@click.option("--object-port", type=PORT, help="[default: a free port]")
@click.option("--api-port", type=PORT, help="[default: a free port]")
@click.option("--control-port", type=PORT, default=0, help="[default: a free port]")
@click.option("--region", help="[default: us-east-1]")
def start(parent: int | None, form: str, control_port: int, *, detach: bool, **values: Any) -> None:
    """Start every API on simulated hosts, and print the addresses and credentials.

    The cloud stops and deletes its data when the calling process ends. With --detach, it runs
    until `ringstack down`, or until the process of --parent ends.
    """
    if parent and not start_time_of(parent):
        raise Refused("NoParent", f"--parent names process {parent}, which is not running")
    parent = parent or (0 if detach else os.getppid())
    options = {
        "settings": {key: value for key, value in values.items() if value is not None},
        "control_port": control_port,
        "form": form,
        "detach": detach,
        "parent": parent,
        "parent_start": start_time_of(parent),
    }
    installation, lock_fd = directory.create()
    arguments = ["--data", str(installation.data), json.dumps(options)]
    command = [sys.executable, "-m", TEST_CLOUD_MODULE, *arguments]
    if not detach:
        os.set_inheritable(lock_fd, True)
        os.execv(sys.executable, command)  # noqa: S606
    cloud = subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        pass_fds=[lock_fd],
        start_new_session=True,
    )
    assert cloud.stdout is not None
    if not (output := cloud.stdout.read()):
        sys.exit(cloud.wait() or 1)
    click.echo(output, nl=False)


@test.command()
@credentials_option
@click.option("--role", "roles", multiple=True, default=["manager"], show_default=True)
@format_option
def project(data: Path, roles: tuple[str, ...], form: str) -> None:
    """Create a project with one user, and print the credentials."""
    print_credentials(
        json.load(_call(data, "POST", "/projects", json.dumps({"roles": roles}))), form
    )


@test.command()
@credentials_option
def reset(data: Path) -> None:
    """Return the cloud to the state in which it started."""
    _call(data, "POST", "/reset").close()


@test.command()
@credentials_option
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
def save(data: Path, file: Path, *, force: bool) -> None:
    """Save the state of the cloud in FILE."""
    if file.exists() and not force:
        raise Refused("Exists", f"{file} exists: pass --force to replace it")
    with (
        _call(data, "GET", "/state") as response,
        tempfile.TemporaryDirectory(dir=file.parent) as scratch,
    ):
        partial = Path(scratch, file.name)
        partial.touch(0o600)
        with partial.open("wb") as output:
            shutil.copyfileobj(response, output)
        if response.length:
            raise Unavailable("Incomplete", "the test cloud stopped before it had sent its state")
        partial.replace(file)


@test.command()
@credentials_option
@click.argument("file", type=click.File("rb"))
def load(data: Path, file: IO[bytes]) -> None:
    """Replace the state of the cloud with that in FILE."""
    if not file.seekable():
        raise click.BadParameter("a pipe is not supported", param_hint="FILE")
    _call(data, "PUT", "/state", file).close()


@test.command()
@credentials_option
@click.argument("fault", type=click.Choice(["error", "delay", "truncate", "lose_response"]))
@click.option("--operation", help="An S3 operation, such as PutObject.")
@click.option("--project-id", help="The project that owns the bucket.")
@click.option("--bucket")
@click.option("--key")
@click.option("--prefix", help="The start of the key.")
@click.option("--skip", type=int, help="Let this many matching requests pass first.")
@click.option("--count", default=1, show_default=True, help="Number of faults; 0 is unlimited.")
@click.option("--code", help="An S3 error code, such as SlowDown.")
@click.option("--seconds", type=float, help="The length of a delay.")
@click.option("--keep-bytes", type=int, help="The length of a truncated body.")
def fault(data: Path, count: int, **values: Any) -> None:
    """Add a rule that makes matching S3 requests fail."""
    rule = {key: value for key, value in values.items() if value is not None}
    _call(data, "POST", "/faults", json.dumps(rule | {"count": count or None})).close()


@test.command()
@credentials_option
def clear_faults(data: Path) -> None:
    """Remove all fault rules."""
    _call(data, "DELETE", "/faults").close()


@test.command()
@credentials_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def history(data: Path, *, as_json: bool) -> None:
    """List the S3 writes and faults, and show which writes were committed."""
    attempts = json.load(_call(data, "GET", "/history"))
    if as_json:
        click.echo(json.dumps(attempts, indent=2))
        return
    outcomes = {True: "committed", False: "not committed", None: "unknown"}
    for attempt in attempts:
        path = json.dumps(f"{attempt['bucket']}/{attempt['key']}", ensure_ascii=False)[1:-1]
        result = f"{attempt['status'] or '-':<3}  {outcomes[attempt['committed']]:<13}"
        click.echo(f"{result}  {attempt['fault'] or '-':<13}  {attempt['operation']} {path}")
