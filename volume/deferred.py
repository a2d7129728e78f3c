"""Loading of the volume engine at its first use.

The engine imports numpy, whose memory a cloud without volumes and images does not need.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any, cast

from core.env import Env
from store.contract import Store
from volume.contract import Volumes


def deferred_volumes_on(env: Env, store: Store, keys: Path) -> Volumes:
    """Return the result of `volume.manager.volumes_on`, which is created when it is first used."""

    def load() -> Volumes:
        from volume.manager import volumes_on

        return volumes_on(env, store, keys)

    return cast("Volumes", _Deferred(load))


class _Deferred:
    def __init__(self, load: Callable[[], Volumes]) -> None:
        self._load = cache(load)

    def for_service(self, service: str) -> _Deferred:
        return _Deferred(lambda: self._load().for_service(service))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._load(), name)
