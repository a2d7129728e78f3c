"""The `ringstack import` command, which copies buckets and users from another S3 service."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import hashlib
import os
import sqlite3
import sys
from pathlib import Path
from typing import IO, Any, NamedTuple

import click
import uvloop

from core.aws.s3_signature import Account
from core.errors import Conflict, Refused, RingstackError
from core.format_record import is_active
from core.http.ssrf import parse_url
from core.installation import Installation
from core.real import RealEnv
from proxy.replication.rules import SHARED_FORMAT
from proxy.transfer.client import Endpoint, RemoteBucket, S3Client
from ringstack.cli.cluster.ring_view import format_bytes
from ringstack.cli.options import data_option
from ringstack.cli.project_storage import ProjectStorage, project_storage
from ringstack.importer.bucket import BucketImport
from ringstack.importer.journal import OWNED, Journal
from ringstack.importer.listing import list_buckets
from ringstack.importer.minio_export import Export, Key, read_export, users_of
from ringstack.importer.report import Options, Report
from ringstack.importer.users import UserImport, has_root_access

OUTCOMES = ("copied", "updated", "unchanged", "deleted", "no longer listed", "verified")
CLEAR_LINE = "\r\x1b[K"


def keys_of(side: str) -> tuple[str, str]:
    """Return the keys in `SIDE_ACCESS_KEY` and `SIDE_SECRET_KEY`, or prompt for them."""
    names = f"{side}_ACCESS_KEY", f"{side}_SECRET_KEY"
    if not (all(map(os.environ.get, names)) or sys.stdin.isatty()):
        raise click.UsageError(f"set the variables {' and '.join(names)}")
    access, secret = (
        os.environ.get(name) or click.prompt(name, hide_input="SECRET" in name) for name in names
    )
    return access.strip(), secret


@click.group("import")
def import_() -> None:
    """Import buckets and users from MinIO or another S3 service."""


@import_.command()
@click.argument("url")
@click.argument("buckets", nargs=-1)
@data_option
@click.option("--project", metavar="NAME", help="Import into this project instead of admin.")
# Files are opened first, because --data may switch to the service's user.
@click.option(
    "--iam", type=click.File("rb"), is_eager=True, help="Import the users of MinIO's IAM export."
)
@click.option("--root-key", is_flag=True, help="With --iam, also keep MinIO's root credentials.")
@click.option("--dry-run", is_flag=True, help="Report sizes and problems, and copy nothing.")
@click.option("--verify", is_flag=True, help="Download and compare every version.")
@click.option(
    "--delete", is_flag=True, help="Delete imported versions that the source has deleted."
)
@click.option(
    "--overwrite", is_flag=True, help="Replace objects and settings that were not imported."
)
@click.option("--ignore-etags", is_flag=True, help="Do not treat the source's ETags as MD5s.")
@click.option(
    "--jobs", type=click.IntRange(1, 256), default=32, metavar="N", help="Concurrent keys (32)."
)
@click.option(
    "--ca",
    type=click.File(errors="replace"),
    is_eager=True,
    help="The CA certificate of the source.",
)
@click.option(
    "--first-url", metavar="URL", help="The URL of the first run, if the source has moved."
)
def s3(
    url: str,
    buckets: tuple[str, ...],
    data: Path,
    project: str | None,
    *,
    iam: IO[bytes] | None,
    root_key: bool,
    ca: IO[str] | None,
    first_url: str | None,
    **flags: Any,
) -> None:
    """Copy BUCKETS, or all buckets, with their versions and settings.

    The credentials come from SOURCE_ACCESS_KEY and SOURCE_SECRET_KEY. A repeated run copies only
    the changes. The exit status is 1 after any problem.
    """
    if root_key and not iam:
        raise click.UsageError("--root-key needs --iam")
    export = read_export(iam.read()) if iam else None
    endpoint = Endpoint(url, Account(*keys_of("SOURCE"), "us-east-1"), ca.read() if ca else "")
    report, options = Report(_echo), Options(**flags)
    source_id = _digest(parse_url(first_url or url).authority)
    token = os.environ.get("SOURCE_SESSION_TOKEN")
    if token and export:
        raise click.UsageError("--iam needs permanent credentials: unset SOURCE_SESSION_TOKEN")

    async def run() -> None:
        source = S3Client(RealEnv(), endpoint, {"x-amz-security-token": token} if token else {})
        async with (
            contextlib.aclosing(source),
            project_storage(Installation(data), project) as storage,
        ):
            if not is_active(Installation(data), SHARED_FORMAT):
                raise Conflict("Upgrading", "an import requires that all nodes are upgraded")
            directory = data / "imports" / f"{storage.project_id}-{source_id}"
            directory.mkdir(0o700, parents=True, exist_ok=True)
            with (directory / "lock").open("w") as lock:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    raise Conflict("Running", f"another import from {url} is running") from None
                progress = asyncio.create_task(_show_progress(report))
                job = _Import(source, storage, directory, options, report)
                await job.buckets(buckets)
                if export:
                    await job.users(export, f"/minio/{source_id}/", root_key=root_key)
                progress.cancel()

    uvloop.run(run())
    problems = f"{report.problems or 'no'} problem{'s' * (report.problems != 1)}"
    _echo(
        f"The dry run changed nothing, and found {problems}."
        if options.dry_run
        else f"The import ended with {problems}."
    )
    sys.exit(int(report.problems > 0))


class _Import(NamedTuple):
    source: S3Client
    storage: ProjectStorage
    directory: Path
    options: Options
    report: Report

    def _journal(self, bucket: str, *, dry_run: bool) -> contextlib.closing[Journal]:
        return contextlib.closing(
            Journal(self.directory / f"{_digest(bucket)}.sqlite", dry_run=dry_run)
        )

    def _is_imported(self, bucket: str) -> bool:
        with self._journal(bucket, dry_run=True) as journal:
            return bool(journal.facts(OWNED))

    async def buckets(self, names: tuple[str, ...]) -> None:
        source, storage, directory, options, report = self
        is_everything, user_id = not names, storage.cloud.administrator.user_id
        try:
            service = RemoteBucket(source)
            if not names:
                await service.probe()
                names = tuple(await list_buckets(service))
        except RingstackError as error:
            raise Refused(
                error.code, f"cannot list the buckets of {source.site}: {error.message}"
            ) from None
        if options.dry_run:
            report.note(
                "all buckets",
                "version IDs change; object ACLs, quotas and unfinished uploads are not imported",
            )
        existing = await list_buckets(RemoteBucket(storage.client))
        for name in existing if is_everything else ():
            if name not in names and self._is_imported(name):
                report.problem(name, "the source no longer has this bucket: delete its copy")
        for name in dict.fromkeys(names):
            report.counts.clear()
            try:
                if not name or "/" in name:
                    raise Refused("BadName", "name a whole bucket, without s3:// or a prefix")
                with self._journal(name, dry_run=options.dry_run) as journal:
                    pair = RemoteBucket(source, name), RemoteBucket(storage.client, name)
                    await BucketImport(*pair, journal, options, report, user_id).run(
                        exists=name in existing
                    )
            except RingstackError as error:
                report.problem(name, f"its import has stopped: {error.message}")
                continue
            except sqlite3.Error as error:
                report.problem(name, f"its journal in {directory} failed: {error}")
            counts = report.counts
            outcomes = ", ".join(
                f"{counts[outcome]:,} {outcome}" for outcome in OUTCOMES if counts[outcome]
            )
            prefix = "(dry run) " * options.dry_run
            _echo(f"{name}: {prefix}{outcomes or 'no versions'} ({format_bytes(counts['bytes'])})")
            if counts["no longer listed"] and not options.delete:
                report.note(name, "--delete removes the versions that the source no longer lists")
        report.activity = ""

    async def users(self, export: Export, path: str, *, root_key: bool) -> None:
        storage, report = self.storage, self.report
        names = await list_buckets(RemoteBucket(storage.client))
        others = [name for name in names if not self._is_imported(name)]
        if others:
            report.note(
                "users", f"they are denied the project's other buckets: {', '.join(others)}"
            )
        access, secret, *_ = self.source.account
        is_root = access not in export.users and await has_root_access(self.source)
        if root_key and not is_root:
            report.problem("--root-key", f"{access} is not MinIO's root user")
        report.note("users", "unlike in MinIO, listing the buckets needs s3:ListAllMyBuckets")
        root = Key(access, secret if root_key else "", "Active") if is_root else None
        users = users_of(export, root, others, report)
        await storage.cloud.log_in()  # The token may have expired.
        job = UserImport(storage.client, storage.cloud.call, storage.project_id, path)
        await job.run(users, report, dry_run=self.options.dry_run)
        outcome = "to import" if self.options.dry_run else "up to date"
        _echo(f"users: {report.counts['users']:,} {outcome}")


def _digest(name: str) -> str:
    return hashlib.sha256(os.fsencode(name)).hexdigest()[:16]


def _echo(line: str) -> None:
    if sys.stderr.isatty():
        click.echo(CLEAR_LINE, nl=False, err=True)
    click.echo(line)


async def _show_progress(report: Report) -> None:
    """Update one line of a terminal, or otherwise print a line every five seconds."""
    is_terminal, counts = sys.stderr.isatty(), report.counts
    while True:
        await asyncio.sleep(0.5 if is_terminal else 5)
        done = (
            f"{counts['keys done']:,} of {counts['keys']:,} keys, {format_bytes(counts['bytes'])}"
        )
        line = f"{report.activity}: {done if counts['keys'] else format(counts['listed'], ',')}"
        if report.activity:
            click.echo(CLEAR_LINE * is_terminal + line, nl=not is_terminal, err=True)
