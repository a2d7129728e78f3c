"""The interface between the agent's loop and the module of an engine."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol


@dataclass(frozen=True)
class Machine:
    """The guest in which the agent runs as root.

    Attributes:
        guest_id: The guest's UUID.
        data_device: The block device of the data volume, if the guest has one.
        s3_endpoint: The URL at which temporary keys reach the cloud's S3 API.
        ca_file: The PEM certificate of the authority that signed the gateway's certificate.
        report_now: Sends a report without waiting for the next interval. It is thread-safe.
    """

    guest_id: str
    data_device: Path | None
    s3_endpoint: str
    ca_file: Path
    report_now: Callable[[], None]


class Engine(Protocol):
    """A database or processing engine. Its module defines `create_engine(machine) -> Engine`."""

    def apply(self, desired: Mapping[str, Any]) -> None:
        """Bring the engine to the complete desired state.

        The call is idempotent. The agent makes it after each boot and for each new generation.
        After an exception, the agent reports the message and retries.
        """
        ...

    def observe(self) -> Mapping[str, Any]:
        """Return the observed state as JSON values, in at most 32 KiB.

        The agent calls this from another thread, also during `apply`.
        """
        ...

    def stop(self) -> None:
        """Stop the engine cleanly before the guest powers off."""
        ...
