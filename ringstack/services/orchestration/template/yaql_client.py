"""Client for the subprocess that evaluates `yaql` expressions.

The subprocess starts on demand and exits when idle. An expression could not be stopped in this
process. Heat's limits count items and bytes but not time, and a thread cannot be interrupted inside
a regular expression or an exponentiation. See `orchestration.template.yaql_process`.
"""

from __future__ import annotations

import atexit
import contextlib
import json
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

from core.errors import Unavailable
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.template.resolver import UNKNOWN

TEMPLATE_CPU_S = 3.0  # CPU seconds for all expressions of one template.
PROGRAM = (sys.executable, "-sP", str(Path(__file__).with_name("yaql_process.py")))
ENVIRONMENT = {"PYTHONHASHSEED": "0"}  # Gives sets the same order in every process.


class _Process:
    """Handle to the yaql subprocess, which serves one request at a time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._child: subprocess.Popen[bytes] | None = None

    @property
    def is_busy(self) -> bool:
        """Whether another thread's request is in progress."""
        return self._lock.locked()

    def request(self, line: bytes) -> tuple[bytes, float]:
        """Send a request line and return the response and the CPU seconds used.

        The response is truncated or empty if the evaluation was killed.

        Raises:
            Unavailable: The subprocess does not respond.
        """
        with self._lock:
            # Retry once, because the subprocess may have exited while idle.
            for _ in range(2):
                with contextlib.suppress(OSError, ValueError):
                    return self._exchange(line)
                self.close()
        raise Unavailable("NoProcess", "the yaql process is not responding")

    def _exchange(self, line: bytes) -> tuple[bytes, float]:
        if self._child is None:
            pipe = subprocess.PIPE
            self._child = subprocess.Popen(  # noqa: S603 - fixed command
                PROGRAM, stdin=pipe, stdout=pipe, env=ENVIRONMENT, cwd="/"
            )
        stdin, stdout = self._child.stdin, self._child.stdout
        assert stdin is not None
        assert stdout is not None
        stdin.write(line)
        stdin.flush()
        return stdout.readline(), float(stdout.readline())

    def close(self) -> None:
        """Kill the subprocess if it is running."""
        running, self._child = self._child, None
        if running is not None:
            with contextlib.suppress(BrokenPipeError), running:
                running.kill()


# One for each thread that evaluates templates, so that a slow expression delays no other project.
PROCESS, SECOND_PROCESS = _Process(), _Process()
atexit.register(PROCESS.close)
atexit.register(SECOND_PROCESS.close)


class YaqlEvaluator:
    """Evaluator for one template's expressions, with a shared CPU time budget.

    Calls block, so they must not run on the event loop.
    """

    def __init__(self, left_s: float = TEMPLATE_CPU_S) -> None:
        self._left_s = left_s
        self._responses: dict[str, bytes] = {}

    @property
    def is_exhausted(self) -> bool:
        """Whether the time budget is exhausted."""
        return self._left_s <= 0

    def __call__(self, expression: str, data: Any, location: str) -> Any:
        """Evaluate an expression, or only parse it if `data` is UNKNOWN.

        Raises:
            TemplateFault: The expression is invalid or the time budget is exhausted.
            Unavailable: The subprocess does not respond.
        """
        request = {"expression": expression} | ({} if data is UNKNOWN else {"data": data})
        key = json.dumps(request)
        if key not in self._responses and self._left_s > 0:
            line = json.dumps({**request, "left_s": max(self._left_s, 0.001)})
            process = SECOND_PROCESS if PROCESS.is_busy else PROCESS
            self._responses[key], used_s = process.request(f"{line}\n".encode())
            self._left_s -= used_s
        try:
            response = json.loads(self._responses.get(key, b""))
        except ValueError:
            self._left_s = 0
            raise TemplateFault(
                "evaluating the template's expressions timed out", location
            ) from None
        if "error" in response:
            raise TemplateFault(f"Bad expression: {response['error']}", location)
        return UNKNOWN if data is UNKNOWN else response["value"]
