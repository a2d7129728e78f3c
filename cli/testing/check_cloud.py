"""`ringstack check cloud`: do services, hosts and the ring of the running cloud say the same?"""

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

from apid.check.checker import PATH, CheckResult, RepairRequest, RepairResult
from apid.check.compare import Difference, lasting
from cli.api_client import answered
from cli.options import data_option, json_option
from core.errors import Conflict
from core.installation import Installation
from core.real import RealEnv
from core.rpc.service_client import ServiceLink

AGAIN_S = 6.0  # hosts report every four seconds
ANSWER_S = 600.0
Struct = TypeVar("Struct", bound=msgspec.Struct)


@click.command()
@data_option
@json_option
@click.option("--mend", is_flag=True, help="Put right what is certain.")
@click.option(
    "--remove",
    multiple=True,
    metavar="ID",
    help="Remove this left-over volume or machine, which the check has named. May be repeated.",
)
def cloud(data: Path, *, as_json: bool, mend: bool, remove: tuple[str, ...]) -> None:
    """Do services, hosts and the ring say the same about servers, volumes, images and ports?

    Looks while the cloud works, and changes nothing without --mend or --remove. Exit status 1: something was found.
    """
    installation = Installation(data)
    if installation.supervisor_pid() is None:
        raise Conflict("NotRunning", "the cloud is not running; start it with ringstack up")
    look, found, done = asyncio.run(compared(installation, quiet=as_json, mend=mend, remove=remove))
    if as_json:
        told = {
            "looked": look.looked,
            "differences": msgspec.to_builtins(found),
            "notes": look.notes,
            "mended": [one.text for one in done.mended],
            "failed": done.failed,
        }
        click.echo(json.dumps(told, indent=2))
    else:
        show(look, found, done)
    sys.exit(bool(found))


async def compared(
    installation: Installation, *, quiet: bool, mend: bool = False, remove: tuple[str, ...] = ()
) -> tuple[CheckResult, list[Difference], RepairResult]:
    """Look twice, and then mend: the last look, what both have found, and what was done. Raises RingstackError."""
    api = ServiceLink.to_api(RealEnv(), installation)

    async def ask(kind: type[Struct], wanted: RepairRequest | None = None) -> Struct:
        method = "GET" if wanted is None else "POST"
        reply = await api.call(method, PATH, wanted, timeout_s=ANSWER_S)
        body: Any = answered(reply)
        return msgspec.convert(body, kind)

    try:
        with _status("comparing", quiet=quiet):
            first = await ask(CheckResult)
        if not first.differences:
            return first, [], RepairResult((), ())
        with _status("looking again in some seconds: things may be on their way", quiet=quiet):
            await asyncio.sleep(AGAIN_S)
            second = await ask(CheckResult)
        found = lasting(first.differences, second.differences)
        done = RepairResult((), ())
        if found and (mend or remove):
            wanted = [one for one in found if one.asked or mend]
            with _status("mending", quiet=quiet):
                done = await ask(RepairResult, RepairRequest(tuple(wanted), remove))
        return second, found, done
    finally:
        api.close()


def _status(what: str, *, quiet: bool) -> AbstractContextManager[object]:
    """What goes on, on a terminal."""
    console = Console(stderr=True)
    return nullcontext() if quiet or not console.is_terminal else console.status(what)


def show(look: CheckResult, found: Sequence[Difference], done: RepairResult) -> None:
    """For a person: each difference in a sentence, and what was done or can be."""
    mended = {one.text for one in done.mended}
    for one in found:
        click.echo(f"{one.code}: {one.text}")
        if one.text in mended:
            click.echo("  mended")
        elif one.mend:
            option = f"--remove {one.about['id']}" if one.asked else "--mend"
            click.echo(f"  with {option}, {one.mend}")
    for text in done.failed:
        click.echo(f"not mended: {text}")
    for note in look.notes:
        click.echo(f"note: {note}")
    looked = ", ".join(f"{count:,} {kind}" for kind, count in look.looked.items())
    count = f"{len(found):,} difference" + "s" * (len(found) != 1)
    click.echo(f"{looked}: {count if found else 'all agree'}")
