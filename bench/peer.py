"""Base class for local peer servers, managed as a context."""

from __future__ import annotations

from abc import ABC, abstractmethod
from types import TracebackType
from typing import Self


class Peer(ABC):
    """Another product's servers, running for the duration of a `with` block.

    A failed start is cleaned up.
    """

    @abstractmethod
    def start(self) -> None:
        """Start all servers and wait until they are ready."""

    @abstractmethod
    def stop(self) -> None:
        """Stop all processes and remove the data directory."""

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.stop()
