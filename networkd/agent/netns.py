"""Helpers that run a function or an external tool in a network namespace."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from core.runtime.netns import NETNS_DIR
from networkd.plan.plan import MACHINE

CLONE_NEWNET = 0x40000000
CURRENT = "/proc/thread-self/ns/net"

T = TypeVar("T")


def path_of(name: str) -> Path:
    """Return the path of a named namespace's file."""
    assert name
    assert "/" not in name
    return NETNS_DIR / name


def command_in_namespace(space: str, *command: str) -> tuple[str, ...]:
    """Return the command line that runs a tool in a namespace.

    This avoids `ip netns exec`, which copies the machine's mounts and so keeps unmounted file
    systems busy until it exits.
    """
    return command if space == MACHINE else ("nsenter", f"--net={path_of(space)}", *command)


def _setns(file: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(file, CLONE_NEWNET) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def call_in_namespace(name: str, function: Callable[[], T]) -> T:
    """Call a function with the current thread inside a namespace.

    Never call this in the event loop's thread: use `Env.offload`. Sockets that the function creates
    stay in that namespace permanently.

    Raises:
        OSError: The namespace does not exist.
    """
    if name == MACHINE:
        return function()
    original = os.open(CURRENT, os.O_RDONLY | os.O_CLOEXEC)
    try:
        target = os.open(path_of(name), os.O_RDONLY | os.O_CLOEXEC)
        try:
            _setns(target)
        finally:
            os.close(target)
        try:
            return function()
        finally:
            _setns(original)
    finally:
        os.close(original)
