"""Tests that slow requests log a trace, but fast requests and long polls do not."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from core.http.message import Request, Response
from core.http.request_recorder import SLOW_S, RequestRecorder
from core.notifier import Notifier
from core.observability.log import AccessLog
from core.observability.metrics import Metrics
from core.observability.trace import CALLS_MAX, TRACE
from core.rpc.frame import Frame
from core.rpc.link import FrameServer, Link, ServerConnection
from tests.support.virtual_time import World, run

KEY = b"the key of this installation...."
ADDRESS = "tcp:disk:7000"
UNANSWERED_OPERATION = 9


def reply_later(connection: ServerConnection, call: Frame) -> None:
    """Reply after `operation` times SLOW_S seconds, or never for `UNANSWERED_OPERATION`."""
    if call.operation != UNANSWERED_OPERATION:
        loop = asyncio.get_running_loop()
        loop.call_later(call.operation * SLOW_S, connection.reply, call, 0)


async def connect_to_disk(world: World) -> Link:
    await FrameServer(world.env(), KEY, reply_later).listen(ADDRESS)
    link = Link(world.env(), ADDRESS, KEY)
    assert await link.wait_up(5)
    return link


def capture_log_lines(work: Any, capfdbinary: pytest.CaptureFixture[bytes]) -> list[Any]:
    """Return the lines that are logged while `work(recorder, world)` runs."""

    async def main(world: World) -> None:
        access = AccessLog()
        await work(RequestRecorder(world.env(), Metrics(), access), world)
        access.flush()

    run(main)
    return [json.loads(line) for line in capfdbinary.readouterr().err.splitlines()]


def request(path: str) -> Request:
    new_request = Request("GET", path, "", {})
    new_request.context["id"] = f"req-{path}"
    return new_request


def test_slow_request_logs_the_calls_it_waited_for(
    capfdbinary: pytest.CaptureFixture[bytes],
) -> None:
    """The trace lists disk calls, including an unanswered one, and calls to other services.

    A nested request logs no separate trace.
    """

    async def work(recorder: RequestRecorder, world: World) -> None:
        link = await connect_to_disk(world)

        async def inner(_: Request) -> Response:
            await link.request(2, 4, b"")
            return Response(200)

        async def outer(_: Request) -> Response:
            asyncio.get_running_loop().call_later(1, link.close)
            link.call(UNANSWERED_OPERATION, 5, b"", b"", lambda _: None)
            return await recorder.handle("volume", inner, request("/inner"))

        await recorder.handle("compute", outer, request("/outer"))
        assert TRACE.get() is None

    access, outer, trace = capture_log_lines(work, capfdbinary)
    assert [line["request_id"] for line in (access, outer, trace)] == [
        "req-/inner",
        "req-/outer",
        "req-/outer",
    ]
    assert [entry[:3] for entry in trace["calls"]] == [
        ["9", "tcp:disk:7000", 5],
        ["GET /inner", "volume", -1],
        ["2", "tcp:disk:7000", 4],
    ]
    unanswered_us, service_us, disk_us = (entry[4] for entry in trace["calls"])
    assert unanswered_us == -1
    assert service_us >= disk_us >= 2 * SLOW_S * 1e6


def test_trace_of_many_calls_covers_the_whole_request(
    capfdbinary: pytest.CaptureFixture[bytes],
) -> None:
    """The longest call is kept, and an abandoned call ends when the request stops waiting."""

    async def work(recorder: RequestRecorder, world: World) -> None:
        link = await connect_to_disk(world)

        async def upload(_: Request) -> Response:
            for number in range(3 * CALLS_MAX):
                await link.request(5 if number == CALLS_MAX else 1, 1, b"")
            spare = link.call(UNANSWERED_OPERATION, 2, b"", b"", lambda _: None)
            await link.request(1, 1, b"")
            link.abandon(spare)
            return Response(200)

        await recorder.handle("s3", upload, request("/upload"))

    access, trace = capture_log_lines(work, capfdbinary)
    calls = trace["calls"]
    assert len(calls) <= CALLS_MAX
    assert len(calls) + trace["omitted"] == 3 * CALLS_MAX + 2
    assert {10 * entry[3] // access["took_us"] for entry in calls} == set(range(10))
    assert "5" in {entry[0] for entry in calls}
    [abandoned] = (calls[position] for position in trace["abandoned"])
    assert (abandoned[2], 0 < abandoned[4] < 2 * SLOW_S * 1e6) == (2, True)


def test_long_poll_is_not_counted_as_slow(capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    """Only a long poll's working time counts, and a fast request logs one line."""

    async def work(recorder: RequestRecorder, world: World) -> None:
        link = await connect_to_disk(world)

        async def poll(_: Request) -> Response:
            await link.request(0, 1, b"")
            await Notifier().wait(20)
            return Response(200)

        await recorder.handle("compute", poll, request("/poll"))

    [access] = capture_log_lines(work, capfdbinary)
    assert access["request_id"] == "req-/poll"
    assert access["took_us"] < SLOW_S * 1e6
