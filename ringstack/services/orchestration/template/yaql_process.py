"""Subprocess that evaluates `yaql` expressions for `orchestration.template.yaql_client`.

Requests and responses are JSON lines. The program imports no Ringstack modules. Each expression
runs in a forked child that cannot open files or start processes. The kernel kills the child when
its time is up.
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

# The same limits as in Heat.
LIMITS = {"yaql.limitIterators": 200, "yaql.memoryQuota": 10_000}
MEMORY_BYTES = 256 << 20
RESPONSE_CHARS_MAX = 1 << 20
IDLE_S = 30  # The process exits after this idle time.
NOBODY_UID = 65_534
# Loads the modules that the sandbox could not open later.
PRELOAD_EXPRESSION = r"[datetime('2000', '%Y'), '\n\N{BULLET}']"


def handle_request(engine: Any, context: Any) -> str:
    """Read one request and return JSON with either `value` or `error`.

    Without `data`, the expression is only parsed.
    """
    request = json.loads(sys.stdin.buffer.readline())
    signal.setitimer(signal.ITIMER_PROF, request["left_s"])
    try:
        statement = engine(request["expression"])
        value = (
            statement.evaluate({"data": request["data"]}, context) if "data" in request else None
        )
        text = json.dumps({"value": value}, allow_nan=False, default=_to_json)
        # Reject lone surrogates.
        json.dumps(value, ensure_ascii=False, default=_to_json).encode()
    except Exception as error:
        reason = str(error)[:200].encode(errors="replace").decode()
        return json.dumps({"error": reason or type(error).__name__})
    return (
        text
        if len(text) <= RESPONSE_CHARS_MAX
        else json.dumps({"error": "the result of the expression is too long"})
    )


def _to_json(value: Any) -> Any:
    return sorted(value, key=repr) if isinstance(value, (set, frozenset)) else str(value)


def _enter_sandbox() -> None:
    if os.geteuid() == 0:
        os.setgroups([])
        os.setgid(NOBODY_UID)
        os.setuid(NOBODY_UID)
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
    for name in ("CORE", "FSIZE", "NOFILE", "NPROC"):
        resource.setrlimit(getattr(resource, f"RLIMIT_{name}"), (0, 0))


def main() -> None:
    """Evaluate each yaql request from stdin in a sandboxed child; exit after `IDLE_S` idle seconds.

    After each child exits, a line with its CPU seconds is written to stdout, even if the child was
    killed before it responded.
    """
    engine, context = yaql.YaqlFactory().create(LIMITS), yaql.create_context()
    engine(PRELOAD_EXPRESSION).evaluate({}, context)
    poller = select.poll()
    poller.register(sys.stdin, select.POLLIN)
    while [event for _, event in poller.poll(IDLE_S * 1000)] == [select.POLLIN]:
        if (child := os.fork()) == 0:
            try:
                try:
                    _enter_sandbox()
                except OSError as error:
                    sys.stdin.buffer.readline()
                    sys.stdout.write(json.dumps({"error": f"cannot create the sandbox: {error}"}))
                else:
                    sys.stdout.write(handle_request(engine, context))
                sys.stdout.flush()
            finally:
                os._exit(0)
        _, _, usage = os.wait4(child, 0)
        os.write(sys.stdout.fileno(), f"\n{usage.ru_utime + usage.ru_stime}\n".encode())


if __name__ == "__main__":
    main()
