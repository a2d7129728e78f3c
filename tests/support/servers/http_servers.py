"""Fixtures that run a module's tests against both HTTP servers.

Importing `each_server` runs each test with the object server's engine and with aiohttp.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from core.api.server import ApiServer
from core.http.listener import Listener
from core.http.server import HttpServer

_server_classes: list[type[Listener]] = []


@pytest.fixture(autouse=True, params=[HttpServer, ApiServer], ids=["engine", "aiohttp"])
def each_server(request: pytest.FixtureRequest) -> Iterator[type[Listener]]:
    """Select the server class that `new_server` creates in this test run."""
    _server_classes.append(request.param)
    yield request.param
    _server_classes.pop()


def is_engine() -> bool:
    """Return True if the object server's engine is under test.

    The engine accepts any number of pipelined requests and has a distinct status for each limit.
    """
    return _server_classes[-1] is HttpServer


def new_server(*arguments: Any, **options: Any) -> Listener:
    """Create a server of the class under test."""
    return _server_classes[-1](*arguments, **options)
