"""The program that works out `yaql` expressions for `stackd.template.yaql_client`: a line of JSON in, a line out. It imports nothing of ours.

Each expression gets a process of its own, which can open nothing, start nothing, and is ended by the kernel when its time is over.
"""

from __future__ import annotations

import collections.abc  # noqa: F401 - yaql uses it without asking for it
import json
import os
import resource
import select
import signal
import sys
from typing import Any

import yaql

LIMITS = {"yaql.limitIterators": 200, "yaql.memoryQuota": 10_000}  # Heat's
MEMORY_BYTES = 256 << 20
ANSWER_CHARS_MAX = 1 << 20
IDLE_S = 30  # then it ends
NOBODY = 65_534
LOADING = r"[datetime('2000', '%Y'), '\n\N{BULLET}']"  # needs what could not be opened later


def answer(engine: Any, context: Any) -> str:
    """To the next question: `value`, or `error`. Without `data` the expression is only read."""
    asked = json.loads(sys.stdin.buffer.readline())
    signal.setitimer(signal.ITIMER_PROF, asked["left_s"])
    try:
        statement = engine(asked["expression"])
        value = statement.evaluate({"data": asked["data"]}, context) if "data" in asked else None
        text = json.dumps({"value": value}, allow_nan=False, default=_plain)
        json.dumps(value, ensure_ascii=False, default=_plain).encode()  # no halves of characters
    except Exception as error:
        why = str(error)[:200].encode(errors="replace").decode()
        return json.dumps({"error": why or type(error).__name__})
    return text if len(text) <= ANSWER_CHARS_MAX else json.dumps({"error": "its value is too long"})


def _plain(value: Any) -> Any:
    return sorted(value, key=repr) if isinstance(value, (set, frozenset)) else str(value)


def _cage() -> None:
    if os.geteuid() == 0:
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
    for name in ("CORE", "FSIZE", "NOFILE", "NPROC"):
        resource.setrlimit(getattr(resource, f"RLIMIT_{name}"), (0, 0))


def main() -> None:
    """After each answer, or in its place, comes a line with the seconds of the processor that it took."""
    engine, context = yaql.YaqlFactory().create(LIMITS), yaql.create_context()
    engine(LOADING).evaluate({}, context)
    waiting = select.poll()
    waiting.register(sys.stdin, select.POLLIN)
    while [event for _, event in waiting.poll(IDLE_S * 1000)] == [select.POLLIN]:
        if (child := os.fork()) == 0:
            try:
                try:
                    _cage()
                except OSError as error:
                    sys.stdin.buffer.readline()
                    sys.stdout.write(json.dumps({"error": f"it cannot be caged: {error}"}))
                else:
                    sys.stdout.write(answer(engine, context))
                sys.stdout.flush()
            finally:
                os._exit(0)
        _, _, used = os.wait4(child, 0)
        os.write(sys.stdout.fileno(), f"\n{used.ru_utime + used.ru_stime}\n".encode())


if __name__ == "__main__":
    main()
