"""The `ringstack sim` command, which runs the simulation and checks invariants."""

from __future__ import annotations

import json
import logging
import multiprocessing
import os
import signal
import sys
import time
from collections import deque
from collections.abc import Generator
from concurrent.futures import ProcessPoolExecutor

import click

from sim.mutants import MUTANTS
from sim.plane.mutants import MUTANTS as PLANE_MUTANTS
from sim.queue import run as queue_run
from sim.queue.mutants import MUTANTS as QUEUE_MUTANTS
from sim.run import Outcome, run_seed


@click.command()
@click.option("--seed", type=int, help="Run one seed and print its trace hash and faults.")
@click.option("--seeds", type=click.IntRange(1), help="Run N seeds, starting at 0 or at --first.")
@click.option("--first", type=int, default=0, show_default=True)
@click.option(
    "--mutant",
    type=click.Choice(sorted({*MUTANTS, *PLANE_MUTANTS, *QUEUE_MUTANTS})),
    help="Disable one safety rule (mutation testing).",
)
@click.option(
    "--full-repair",
    is_flag=True,
    help="With --seed: repair from complete tables, to replay a seed that was saved in that mode.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option(
    "--control-plane",
    "--plane",
    "plane",
    is_flag=True,
    help="Simulate the control plane instead of the storage cluster.",
)
@click.option("--queues", is_flag=True, help="Simulate the queue service on the storage cluster.")
@click.option(
    "--scenario", "--story", "story", help="With --control-plane: run a named scenario, or `all`."
)
@click.option(
    "--no-faults",
    "--calm",
    "calm",
    is_flag=True,
    help="With --control-plane: disable fault injection.",
)
@click.option(
    "--nodes",
    type=click.IntRange(1),
    default=1,
    help="With --control-plane: number of API processes.",
)
@click.option("--log", is_flag=True, help="With --control-plane: print every event.")
def sim(
    *,
    seed: int | None,
    seeds: int | None,
    first: int,
    mutant: str | None,
    full_repair: bool,
    as_json: bool,
    plane: bool,
    queues: bool,
    story: str | None,
    calm: bool,
    nodes: int,
    log: bool,
) -> None:
    """Run a deterministic simulation of the storage cluster, the control plane or queues."""
    if plane and queues:
        raise click.UsageError("--control-plane and --queues cannot be combined")
    if full_repair and (seed is None or plane or queues):
        raise click.UsageError("--full-repair applies only to one storage seed: use --seed")
    broken = frozenset({mutant} if mutant else ())
    if broken - (PLANE_MUTANTS if plane else QUEUE_MUTANTS if queues else MUTANTS).keys():
        raise click.UsageError(
            f"{mutant} is not a mutant of this simulation: see --control-plane and --queues"
        )
    if plane:
        from sim.commands.simulate_plane import run

        numbers = [seed] if seed is not None else list(range(first, first + (seeds or 20)))
        status = run(numbers, story, broken, calm=calm, nodes=nodes, log=log, as_json=as_json)
        sys.exit(status)
    if seed is not None:
        outcome = run_quietly(seed, broken, queues=queues, full_repair=full_repair)
        sys.exit(print_outcome(outcome, as_json=as_json))
    sys.exit(run_seeds(first, seeds or 100, broken, queues=queues, as_json=as_json))


def print_outcome(outcome: Outcome, *, as_json: bool) -> int:
    """Print the log of one seed and return the exit status."""
    if as_json:
        click.echo(json.dumps(outcome._asdict(), indent=2))
        return bool(outcome.problem)
    for line in outcome.log:
        click.echo(f"  {line}")
    click.echo(
        f"seed {outcome.seed}: {outcome.answered} of {outcome.operations} operations completed in "
        f"{outcome.virtual_s:.1f} virtual seconds"
    )
    click.echo(f"trace {outcome.trace_hash}")
    click.echo(outcome.problem or "all invariants held")
    return bool(outcome.problem)


def run_seeds(
    first: int, count: int, broken: frozenset[str], *, queues: bool, as_json: bool
) -> int:
    """Run seeds on all cores and report those that violate an invariant."""
    began = time.monotonic()
    failed: list[Outcome] = []
    done = operations = 0
    for outcome in run_in_pool(first, count, broken, queues=queues):
        done += 1
        operations += outcome.operations
        if outcome.problem:
            failed.append(outcome)
            if not as_json:
                click.echo(f"seed {outcome.seed}: {outcome.problem}")
        if not as_json and sys.stderr.isatty():
            click.echo(f"\r{done}/{count} seeds, {len(failed)} failed", nl=False, err=True)
    seconds = time.monotonic() - began
    if as_json:
        report = {"seeds": done, "operations": operations, "seconds": seconds}
        click.echo(json.dumps({**report, "bad": [o._asdict() for o in failed]}, indent=2))
    else:
        click.echo(f"{done} seeds, {operations} operations, {seconds:.0f} s")
        failed_count = "1 seed" if len(failed) == 1 else f"{len(failed)} seeds"
        click.echo(f"{failed_count} violated an invariant" if failed else "all invariants held")
        if failed:
            command = replay_command(failed[0].seed, broken)
            click.echo(f"replay one with: {command}{' --queues' if queues else ''}")
    return bool(failed)


def replay_command(seed: int, broken: frozenset[str]) -> str:
    """Return the command that replays a seed with the same mutants."""
    return " ".join([f"ringstack sim --seed {seed}", *(f"--mutant {name}" for name in broken)])


def run_quietly(
    seed: int, broken: frozenset[str], *, queues: bool = False, full_repair: bool = False
) -> Outcome:
    """Run a seed with the logging of the simulated processes suppressed."""
    logging.getLogger("ringstack").setLevel(logging.CRITICAL + 1)
    if queues:
        return queue_run.run_seed(seed, broken)
    return run_seed(seed, broken, full_repair=full_repair)


def run_in_pool(
    first: int, count: int, broken: frozenset[str], *, queues: bool = False
) -> Generator[Outcome, None, None]:
    """Run seeds in a process pool and yield their outcomes in seed order.

    The workers ignore Ctrl-C. This process handles it and kills them.
    """
    ignore_sigint = (signal.SIGINT, signal.SIG_IGN)
    with ProcessPoolExecutor(
        os.cpu_count(), initializer=signal.signal, initargs=ignore_sigint
    ) as pool:
        try:
            futures = deque(
                pool.submit(run_quietly, seed, broken, queues=queues)
                for seed in range(first, first + count)
            )
            while futures:
                yield futures.popleft().result()
        except BaseException:
            for worker in multiprocessing.active_children():
                worker.kill()  # Use SIGKILL, because the worker inherited a SIGTERM handler.
            raise
