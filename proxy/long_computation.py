"""Parsing and rendering of large documents, without stalling other projects' requests."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar
from weakref import WeakKeyDictionary

from core.env import Env
from core.fair_lock import REQUESTER, FairLock
from core.real import sharing_interpreter

T = TypeVar("T")

_LOCKS: WeakKeyDictionary[asyncio.AbstractEventLoop, FairLock] = WeakKeyDictionary()


async def compute(env: Env, account: str, function: Callable[[], T], *, is_long: bool) -> T:
    """Call a pure function for an account, in a thread if the call is long.

    The thread competes with the event loop for the interpreter lock. Therefore, only one long call
    runs at a time, and a pause of the same length follows it. Accounts take turns.
    """
    if not is_long:
        return function()

    def call_and_pause() -> T:
        with sharing_interpreter():
            return function()

    REQUESTER.set(account)
    async with _LOCKS.setdefault(asyncio.get_running_loop(), FairLock()):
        return await env.offload(call_and_pause)
