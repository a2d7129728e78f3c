"""The `ringstack check cloud` command, which compares services, hosts and ring."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any, TypeVar

import click
import msgspec
from rich.console import Console

from core.backup_status import UNCHECKED_RESTORE, backup_directory
from core.errors import Conflict
from core.installation import Installation
from core.real import RealEnv
from core.rpc.service_client import ServiceLink
from ringstack.apid.check.compare import Difference, persistent_differences
from ringstack.apid.check.messages import (
    PATH,
    REQUIRED_SERVICE,
    CheckResult,
    RepairRequest,
    RepairResult,
)
from ringstack.cli.api_client import checked_body
from ringstack.cli.options import data_option, json_option

RECHECK_S = 6.0  # Longer than the hosts' report interval of four seconds.
RESPONSE_TIMEOUT_S = 600.0
Struct = TypeVar("Struct", bound=msgspec.Struct)


@click.command()
@data_option
@json_option
@click.option(
    "--repair",
    "--mend",
    "mend",
    is_flag=True,
    help="Repair the inconsistencies that are safe to fix automatically.",
)
@click.option(
    "--remove",
    multiple=True,
    metavar="ID",
    help=(
        "Delete this orphaned volume or virtual machine, as reported by the check. May be repeated."
    ),
)
def cloud(data: Path, *, as_json: bool, mend: bool, remove: tuple[str, ...]) -> None:
    """Check that services, hosts and the ring agree on servers, volumes, images and ports.

    Runs against the live cloud, and changes nothing without --repair or --remove. Exits with
    status 1 if it finds an inconsistency.
    """
    installation = Installation(data)
    if installation.supervisor_pid() is None:
        raise Conflict("NotRunning", "the cloud is not running; start it with ringstack up")
    result, differences, repair_result = asyncio.run(
        check_twice(installation, quiet=as_json, mend=mend, remove=remove)
    )
    (backup_directory(installation) / UNCHECKED_RESTORE).unlink(missing_ok=True)
    if as_json:
        document = {
            "looked": result.looked,
            "differences": msgspec.to_builtins(differences),
            "notes": result.notes,
            "mended": [repaired.text for repaired in repair_result.mended],
            "failed": repair_result.failed,
        }
        click.echo(json.dumps(document, indent=2))
    else:
        show(result, differences, repair_result)
    sys.exit(bool(differences))


async def check_twice(
    installation: Installation, *, quiet: bool, mend: bool = False, remove: tuple[str, ...] = ()
) -> tuple[CheckResult, list[Difference], RepairResult]:
    """Run the check twice and optionally repair the differences that persist.

    Returns:
        The last check result, the differences found by both checks, and the repair result.

    Raises:
        RingstackError: The API call failed.
    """
    if REQUIRED_SERVICE in installation.config().without:
        note = f"nothing was compared, because the check needs the service {REQUIRED_SERVICE}"
        return CheckResult((), (note,), {}), [], RepairResult((), ())
    api = ServiceLink.to_api(RealEnv(), installation)

    async def call_check_api(
        kind: type[Struct], repair_request: RepairRequest | None = None
    ) -> Struct:
        method = "GET" if repair_request is None else "POST"
        reply = await api.call(method, PATH, repair_request, timeout_s=RESPONSE_TIMEOUT_S)
        body: Any = checked_body(reply)
        return msgspec.convert(body, kind)

    try:
        with _status("comparing", quiet=quiet):
            first = await call_check_api(CheckResult)
        if not first.differences:
            return first, [], RepairResult((), ())
        with _status("checking again in a few seconds: operations may be in progress", quiet=quiet):
            await asyncio.sleep(RECHECK_S)
            second = await call_check_api(CheckResult)
        differences = persistent_differences(first.differences, second.differences)
        repair_result = RepairResult((), ())
        if differences and (mend or remove):
            to_repair = [difference for difference in differences if difference.asked or mend]
            with _status("repairing", quiet=quiet):
                repair_result = await call_check_api(
                    RepairResult, RepairRequest(tuple(to_repair), remove)
                )
        return second, differences, repair_result
    finally:
        api.close()


def _status(message: str, *, quiet: bool) -> AbstractContextManager[object]:
    """Show a status message while the block runs, on a terminal only."""
    console = Console(stderr=True)
    return nullcontext() if quiet or not console.is_terminal else console.status(message)


def show(result: CheckResult, differences: Sequence[Difference], done: RepairResult) -> None:
    """Print each difference with its completed or available repair."""
    repaired = {difference.text for difference in done.mended}
    for difference in differences:
        click.echo(f"{difference.code}: {difference.text}")
        if difference.text in repaired:
            click.echo("  repaired")
        elif difference.mend:
            option = f"--remove {difference.about['id']}" if difference.asked else "--repair"
            click.echo(f"  with {option}, {difference.mend}")
    for text in done.failed:
        click.echo(f"not repaired: {text}")
    for note in result.notes:
        click.echo(f"note: {note}")
    if not result.looked:
        return
    checked = ", ".join(f"{count:,} {kind}" for kind, count in result.looked.items())
    count = f"{len(differences):,} difference" + "s" * (len(differences) != 1)
    click.echo(f"{checked}: {count if differences else 'all agree'}")
