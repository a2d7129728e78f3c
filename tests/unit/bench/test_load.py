from __future__ import annotations

import asyncio
from itertools import count

from bench import load
from bench.load import CONSECUTIVE_FAILURES_MAX
from ringstack.object_client.connection import Failed, Response

OK_RESPONSE = Response(200, b"", b"")


def run(action, numbers, *, check=lambda number, response: None, connections=4, seconds=60.0):
    return asyncio.run(load.run(action, check, numbers, connections=connections, seconds=seconds))


def test_each_operation_runs_once_and_the_run_ends():

    async def action(number):
        await asyncio.sleep(0)
        return OK_RESPONSE

    tally = run(action, iter(range(100)))
    assert sorted(tally.succeeded) == list(range(100))
    assert len(tally.latencies) == 100
    assert not tally.errors
    assert tally.rate == 100 / tally.seconds


def test_errors_are_counted_by_reason_not_as_operations():
    """One third of the requests fail, and another third return status 500."""

    async def action(number):
        if number % 3 == 0:
            raise Failed("ConnectionFailed")
        return Response(500 if number % 3 == 1 else 200, b"", b"")

    def check(number, response):
        return None if response.status == 200 else f"answered {response.status}"

    tally = run(action, iter(range(30)), check=check)
    assert tally.errors == {"ConnectionFailed": 10, "answered 500": 10}
    assert sorted(tally.succeeded) == list(range(2, 30, 3))


def test_a_dead_server_ends_the_run():
    """Each connection stops after `CONSECUTIVE_FAILURES_MAX` consecutive failures."""

    async def action(number):
        raise Failed("NoConnection")

    tally = run(action, count(), connections=2)
    assert tally.errors == {"NoConnection": 2 * CONSECUTIVE_FAILURES_MAX}
    assert tally.rate == 0


def test_deadline_lets_requests_in_progress_finish():
    """With a duration of zero, each connection still completes one request."""

    async def action(number):
        return OK_RESPONSE

    tally = run(action, count(), connections=3, seconds=0.0)
    assert len(tally.latencies) == 3


def test_tallies_of_rounds_can_be_added():
    """Adding two tallies combines their operations and durations."""

    async def action(number):
        return OK_RESPONSE

    first, second = run(action, iter(range(5))), run(action, iter(range(5, 7)))
    seconds = first.seconds + second.seconds
    first.add(second)
    assert sorted(first.succeeded) == list(range(7))
    assert first.seconds == seconds
