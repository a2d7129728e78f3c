"""Tests that every log record is one line of JSON, regardless of its content."""

from __future__ import annotations

import asyncio
import json
import logging

import pytest

from core.http.message import Request
from core.observability.log import FLUSH_S, AccessLog, JsonFormatter
from core.observability.request_scope import RequestScope
from tests.support.virtual_time import World, run


def format_record(message: str, *arguments: object, error: bool = False) -> dict:
    info = None
    if error:
        try:
            raise ValueError("what went wrong\nin two lines")
        except ValueError as caught:
            info = (type(caught), caught, caught.__traceback__)
    record = logging.LogRecord("ringstack.x", logging.WARNING, "f", 1, message, arguments, info)
    line = JsonFormatter().format(record)
    assert "\n" not in line
    return json.loads(line)


def test_a_record_is_one_line_of_json() -> None:
    """Newlines and quotes in a message cannot start another line."""
    line = format_record('a "quoted"\nmessage of %s', "ü\x00")
    assert line["message"] == 'a "quoted"\nmessage of ü\x00'
    assert (line["level"], line["logger"]) == ("warning", "ringstack.x")
    assert "error" not in line
    assert "what went wrong" in format_record("x", error=True)["error"]


def test_access_log_lines_are_batched_and_flushed_soon(capfdbinary: pytest.CaptureFixture) -> None:
    """The lines are complete and in order, and do not wait for the next request."""

    async def work(_: World) -> None:
        log = AccessLog()
        for number in range(100):
            request = Request("GET", '/a\n"b', "", {})
            request.peer, request.context["id"] = "1.2.3.4", str(number)
            log.add("s3", request, 200, 1_000_042, 5)
        assert capfdbinary.readouterr().err == b""
        await asyncio.sleep(FLUSH_S + 0.1)
        log.flush()

    run(work)
    lines = [json.loads(line) for line in capfdbinary.readouterr().err.splitlines()]
    assert [line["request_id"] for line in lines] == [str(number) for number in range(100)]
    assert lines[0] == {
        "type": "access",
        "time": "1970-01-01T00:00:01.000042Z",
        "request_id": "0",
        "api": "s3",
        "method": "GET",
        "path": '/a\n"b',
        "status": 200,
        "took_us": 5,
        "peer": "1.2.3.4",
        "auth": "anonymous",
    }


def test_a_line_has_the_request_id_only_while_the_request_runs() -> None:
    """A task that outlives its request must not attribute its lines to the request."""

    async def work(_: World) -> None:
        async def outlive() -> dict:
            return format_record("later")

        with RequestScope({"id": "req-1"}):
            assert format_record("now")["request_id"] == "req-1"
            task = asyncio.create_task(outlive())
        assert "request_id" not in await task

    run(work)


def test_a_message_with_a_surrogate_is_logged() -> None:
    assert format_record("name %s", "\udcff")["message"] == "name \\udcff"
