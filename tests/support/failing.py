"""Injection of one error into a function or coroutine function."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any
from unittest import mock


@contextlib.contextmanager
def failing(owner: object, name: str, error: BaseException, *, call: int = 1) -> Iterator[None]:
    """Make call number `call` of `owner.name` raise `error`, and assert that the call occurs."""
    original, calls = getattr(owner, name), 0

    def replacement(*arguments: Any, **keywords: Any) -> Any:
        nonlocal calls
        calls += 1
        if calls == call:
            raise error
        return original(*arguments, **keywords)

    with mock.patch.object(owner, name, replacement):
        yield
    assert calls >= call, f"{name} was called only {calls} times"
