"""The `ringstack replication` commands, which manage targets and show the progress of buckets."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import IO

import click

from core.duration import duration
from core.http.client import BODY_BYTES_MAX
from core.installation import Installation
from proxy.replication.targets import QUERY
from proxy.transfer.client import RemoteBucket, Strings
from ringstack.cli.options import data_option, json_option
from ringstack.cli.project_storage import project_storage
from ringstack.cli.services.s3_import import keys_of

project_option = click.option(
    "--project", metavar="NAME", help="Use this project instead of admin."
)


def _call(
    data: Path,
    project: str | None,
    method: str,
    query: Strings,
    body: bytes = b"",
    bucket: str = "",
) -> bytes:
    async def send() -> bytes:
        async with project_storage(Installation(data), project) as storage:
            remote = RemoteBucket(storage.client, bucket)
            return (await remote.call(method, "", query, {}, body, size_max=BODY_BYTES_MAX)).body

    return asyncio.run(send())


@click.group()
def replication() -> None:
    """Manage the targets of bucket replication, and show its progress."""


@replication.command("add-target")
@click.argument("name")
@click.argument("url")
@click.argument("bucket")
@data_option
@project_option
@click.option("--region", default="us-east-1", help="The region, if it cannot be detected.")
@click.option(
    "--ca",
    type=click.File(errors="replace"),
    is_eager=True,
    help="The CA certificate of the target.",
)
@click.option("--unencrypted", is_flag=True, help="Never request server-side encryption.")
def add_target(
    name: str, data: Path, project: str | None, ca: IO[str] | None, **location: str | bool
) -> None:
    """Add or replace the target NAME, which is BUCKET of the S3 service at URL.

    The credentials come from TARGET_ACCESS_KEY and TARGET_SECRET_KEY.
    """
    access, secret = keys_of("TARGET")
    target = {**location, "ca": ca.read() if ca else "", "access_key": access, "secret_key": secret}
    _call(data, project, "PUT", {QUERY: "", "id": name}, json.dumps(target).encode())
    click.echo(f"Replication rules can now use the destination arn:aws:s3:::{name}.")


@replication.command("remove-target")
@click.argument("name")
@data_option
@project_option
def remove_target(name: str, data: Path, project: str | None) -> None:
    """Remove a target. The buckets that use it wait until it is added again."""
    _call(data, project, "DELETE", {QUERY: "", "id": name})
    click.echo(f"Removed the target {name}. Its replicas remain.")


@replication.command()
@click.argument("bucket")
@data_option
@project_option
def retry(bucket: str, data: Path, project: str | None) -> None:
    """Scan a bucket for versions that have FAILED, and replicate them."""
    query = {"replication": ""}
    _call(data, project, "PUT", query, _call(data, project, "GET", query, bucket=bucket), bucket)
    click.echo(f"The scan has started. Follow it with `ringstack replication status {bucket}`.")


@replication.command()
@click.argument("bucket", default="")
@data_option
@project_option
@json_option
def status(bucket: str, data: Path, project: str | None, *, as_json: bool) -> None:
    """List the targets, or show the progress of BUCKET.

    With BUCKET, the exit status is 0 only if every destination is up to date.
    """
    report = json.loads(_call(data, project, "GET", {QUERY: "", "bucket": bucket}))
    lines = [
        f"{name}: {row['url']}, bucket {row['bucket']}" for name, row in report["targets"].items()
    ]
    is_complete = not bucket or bool(report["destinations"] and not report["failure"])
    if bucket:
        lines = (
            [f"Some versions have FAILED, first {report['failure']}"] if report["failure"] else []
        )
    for name, row in report.get("destinations", {}).items():
        states = {
            "all rules are disabled": not row["enabled"],
            "scanning the bucket": row["scanning"],
            f"{row['waiting']:,} waiting, {duration(row['lag_s'])} behind": row["waiting"],
            row["error"]: row["error"],
        }
        text = "; ".join(state for state, applies in states.items() if applies)
        is_complete &= not text
        lines.append(f"{name}: {text or 'nothing is waiting'}")
    empty = f"{bucket} has no replication rules." if bucket else "There are no targets."
    click.echo(json.dumps(report, indent=2) if as_json else "\n".join(lines) or empty)
    sys.exit(0 if is_complete else 1)
