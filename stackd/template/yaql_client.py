"""The function `yaql`: worked out in another process, which is started when a template needs it and ends when none has for a while.

In this one nothing could stop an expression: Heat's limits count items and bytes, not time, and a thread cannot be taken out of a regular
expression or of the power of a number. See `stackd.template.yaql_process`.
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
from stackd.fault import TemplateFault
from stackd.template.functions import UNKNOWN

TEMPLATE_S = 3.0  # of a processor, for all expressions of one template
PROGRAM = (sys.executable, "-sP", str(Path(__file__).with_name("yaql_process.py")))
ENVIRONMENT = {"PYTHONHASHSEED": "0"}  # sets have the same order in each process


class _Process:
    """Answers one question at a time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._running: subprocess.Popen[bytes] | None = None

    def ask(self, line: bytes) -> tuple[bytes, float]:
        """The answer, which is cut or empty when its process was ended, and the seconds that it took. Raises Unavailable."""
        with self._lock:
            for _ in range(2):  # it may have ended for want of work
                with contextlib.suppress(OSError, ValueError):
                    return self._asked(line)
                self.close()
        raise Unavailable("NoProcess", "the process for yaql does not answer")

    def _asked(self, line: bytes) -> tuple[bytes, float]:
        if self._running is None:
            pipe = subprocess.PIPE
            self._running = subprocess.Popen(  # noqa: S603 - our own
                PROGRAM, stdin=pipe, stdout=pipe, env=ENVIRONMENT, cwd="/"
            )
        asking, told = self._running.stdin, self._running.stdout
        assert asking is not None
        assert told is not None
        asking.write(line)
        asking.flush()
        return told.readline(), float(told.readline())

    def close(self) -> None:
        """End it, if it runs."""
        running, self._running = self._running, None
        if running is not None:
            with contextlib.suppress(BrokenPipeError), running:
                running.kill()


PROCESS = _Process()
atexit.register(PROCESS.close)


class Expressions:
    """Those of one template, and the time that is left for them. It blocks: not for the event loop."""

    def __init__(self, left_s: float = TEMPLATE_S) -> None:
        self._left_s = left_s
        self._answers: dict[str, bytes] = {}

    @property
    def is_spent(self) -> bool:
        """Whether their time is over."""
        return self._left_s <= 0

    def __call__(self, expression: str, data: Any, place: str) -> Any:
        """The value of one; of UNKNOWN data it is only read. Raises TemplateFault, Unavailable."""
        asked = {"expression": expression} | ({} if data is UNKNOWN else {"data": data})
        key = json.dumps(asked)
        if key not in self._answers and self._left_s > 0:
            line = json.dumps({**asked, "left_s": max(self._left_s, 0.001)})
            self._answers[key], used_s = PROCESS.ask(f"{line}\n".encode())
            self._left_s -= used_s
        try:
            answer = json.loads(self._answers.get(key, b""))
        except ValueError:
            self._left_s = 0
            raise TemplateFault("the template's expressions take too long", place) from None
        if "error" in answer:
            raise TemplateFault(f"Bad expression: {answer['error']}", place)
        return UNKNOWN if data is UNKNOWN else answer["value"]
