"""Injection of mutants, which replace functions of the product for the duration of a run."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple


class Patch(NamedTuple):
    """A replacement for the function `name` of a module or class.

    `mutant` receives the original function, followed by the arguments of the call.
    """

    owner: object
    name: str
    mutant: Callable[..., Any]


Patches = Mapping[str, Sequence[Patch]]  # By mutant name.


def returning(value: object) -> Callable[..., Any]:
    """Return a mutant that skips the original function and returns `value`."""
    return lambda *_arguments, **_keywords: value


async def skip(*_arguments: object) -> None:
    """Skip the original coroutine function."""


@contextlib.contextmanager
def inject(patches: Patches, names: Collection[str]) -> Iterator[None]:
    """Enable the named mutants in the whole process, and restore the originals on exit.

    Names that are not in `patches` are ignored, because simulated devices implement some mutants.

    Raises:
        KeyError: A patched function no longer exists.
    """
    with contextlib.ExitStack() as restore:
        for name in sorted(names):
            for owner, attribute, mutant in patches.get(name, ()):
                original = vars(owner)[attribute]
                restore.callback(setattr, owner, attribute, original)
                setattr(owner, attribute, _replacement(original, mutant))
        yield


def _replacement(original: Callable[..., Any], mutant: Callable[..., Any]) -> Callable[..., Any]:
    # Unlike a `functools.partial`, a function becomes a method when it is stored in a class.
    return lambda *arguments, **keywords: mutant(original, *arguments, **keywords)
