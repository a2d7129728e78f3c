"""The `ringstack sim --control-plane` command, which simulates the control plane."""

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
    """Run seeds or scripted scenarios on all cores, and return the exit status.

    A single run is shown in detail.
    """
    if story not in {None, "all", *STORIES}:
        raise click.UsageError(f"--scenario must be `all` or one of {', '.join(STORIES)}")
    names = [] if story is None else list(STORIES) if story == "all" else [story]
    scenarios = [Scenario(0, name, broken, log=log) for name in names] or [
        Scenario(seed, "", broken, calm, log) for seed in seeds
    ]
    runner = Runner(nodes)
    try:
        return run_and_report(runner, scenarios, as_json=as_json)
    finally:
        runner.close()


def run_and_report(runner: Runner, scenarios: list[Scenario], *, as_json: bool) -> int:
    """Run the scenarios, print the results, and return 1 if an invariant was violated."""
    began, failed_count, status_counts = time.monotonic(), 0, Counter[int]()
    for outcome in runner.outcomes(scenarios, os.cpu_count() or 1):
        status_counts.update(outcome.answers)
        failed_count += bool(outcome.wrong)
        if as_json:
            click.echo(msgspec.json.encode(outcome))
        elif len(scenarios) == 1:
            show(outcome)
        else:
            others = f" (and {len(outcome.wrong) - 1} more)" if outcome.wrong[1:] else ""
            click.echo(f"{outcome.name}: {(outcome.wrong or ['ok'])[0]}{others}")
    if not as_json and len(scenarios) > 1:
        seconds = time.monotonic() - began
        click.echo(f"{len(scenarios)} scenarios, {status_counts.total()} requests, {seconds:.0f} s")
        click.echo(
            f"{failed_count} violated an invariant" if failed_count else "all invariants held"
        )
    return bool(failed_count)


def show(outcome: Outcome) -> None:
    """Print one run's log, if requested, followed by its faults and result."""
    for line in outcome.log:
        click.echo(line)
    click.echo(outcome.faults)
    click.echo(
        f"{outcome.name}: {sum(outcome.answers.values())} requests, {outcome.kills} kills, "
        f"{outcome.virtual_s:.0f} virtual seconds"
    )
    click.echo(f"trace {outcome.trace_hash}")
    for result_line in outcome.wrong or ["all invariants held"]:
        click.echo(result_line)
