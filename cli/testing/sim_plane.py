"""`ringstack sim --plane`: histories of the simulated control plane, and whether every promise held."""

from __future__ import annotations

import os
import time
from collections import Counter

import click
import msgspec

from sim.plane.run import Outcome, Runner, Scenario
from sim.plane.stories import STORIES


def run(
    seeds: list[int],
    story: str | None,
    broken: frozenset[str],
    *,
    calm: bool,
    nodes: int,
    log: bool,
    as_json: bool,
) -> int:
    """Run seeds, or stories, on all cores; a single one is shown with what happened in it. The exit status."""
    if story not in {None, "all", *STORIES}:
        raise click.UsageError(f"--story is `all` or one of {', '.join(STORIES)}")
    names = [] if story is None else list(STORIES) if story == "all" else [story]
    plays = [Scenario(0, name, broken, log=log) for name in names] or [
        Scenario(seed, "", broken, calm, log) for seed in seeds
    ]
    theatre = Runner(nodes)
    try:
        return run_and_report(theatre, plays, as_json=as_json)
    finally:
        theatre.close()


def run_and_report(theatre: Runner, plays: list[Scenario], *, as_json: bool) -> int:
    """Run and report; 1 when a promise was broken."""
    began, bad, answers = time.monotonic(), 0, Counter[int]()
    for outcome in theatre.outcomes(plays, os.cpu_count() or 1):
        answers.update(outcome.answers)
        bad += bool(outcome.wrong)
        if as_json:
            click.echo(msgspec.json.encode(outcome))
        elif len(plays) == 1:
            show(outcome)
        else:
            others = f" (and {len(outcome.wrong) - 1} more)" if outcome.wrong[1:] else ""
            click.echo(f"{outcome.name}: {(outcome.wrong or ['ok'])[0]}{others}")
    if not as_json and len(plays) > 1:
        seconds = time.monotonic() - began
        click.echo(f"{len(plays)} histories, {answers.total()} requests, {seconds:.0f} s")
        click.echo(f"{bad} broke a promise" if bad else "every promise held")
    return bool(bad)


def show(outcome: Outcome) -> None:
    """One history: its log if it was asked for, its faults, its verdict."""
    for line in outcome.log:
        click.echo(line)
    click.echo(outcome.faults)
    click.echo(
        f"{outcome.name}: {sum(outcome.answers.values())} requests, {outcome.kills} kills, "
        f"{outcome.virtual_s:.0f} virtual seconds"
    )
    click.echo(f"trace {outcome.trace_hash}")
    for what in outcome.wrong or ["every promise held"]:
        click.echo(what)
