"""Both servers keep the same promises: a module that imports `each_server` runs its tests against the engine and against aiohttp."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from core.api.server import ApiServer
from core.http.listener import Listener
from core.http.server import HttpServer

_tried: list[type[Listener]] = []


@pytest.fixture(autouse=True, params=[HttpServer, ApiServer], ids=["engine", "aiohttp"])
def each_server(request: pytest.FixtureRequest) -> Iterator[type[Listener]]:
    """The kind that `new_server` makes in this run of a test."""
    _tried.append(request.param)
    yield request.param
    _tried.pop()


def is_engine() -> bool:
    """Whether the engine is being tried: it takes any number of requests in advance, and has a status for each limit."""
    return _tried[-1] is HttpServer


def new_server(*arguments: Any, **options: Any) -> Listener:
    """A server of the kind that is being tried."""
    return _tried[-1](*arguments, **options)
