"""On-disk record of this host's resources, the agent's only persistent state.

It is used if the API loses track of them (see `networkd.plan.retained_ports`).
"""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from core.decoding import DECODE_ERRORS
from core.real import write_durably
from networkd.contract import HostState, RetainedPort
from networkd.plan.retained_ports import local_part, unlisted_ports, with_retained

log = logging.getLogger("ringstack.network")

FILE = "network-has.json"
EMPTY_STATE = HostState("", "")


class StateFile:
    """The file in which the agent records the ports and routers that this host runs.

    The record lets the host keep resources that a later desired state omits without deleting them.
    If the file is missing at startup, the host applies only the desired state. A failed write is
    logged and does not interrupt networking.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._raw = path.read_bytes() if path.exists() else b""
        self._local_state = EMPTY_STATE
        # Retained ports that the last desired state did not mention.
        self.retained: dict[str, RetainedPort] = {}
        try:
            self._local_state = (
                msgspec.json.decode(self._raw, type=HostState) if self._raw else EMPTY_STATE
            )
        except DECODE_ERRORS as error:
            log.error("%s cannot be read: %s", path, error)

    def merge_retained(self, state: HostState) -> HostState:
        """Return the desired state plus local resources that were not explicitly removed."""
        completed = with_retained(state, self._local_state)
        self.retained, before = unlisted_ports(completed, state), self.retained
        if self.retained.keys() - before.keys():
            unknown = ", ".join(sorted(completed.local_ids - state.local_ids))
            log.warning("the desired state does not include %s: leaving them unchanged", unknown)
        self._local_state = local_part(completed)
        raw = msgspec.json.encode(self._local_state)
        if raw != self._raw:
            try:
                write_durably(self._path, raw)
                self._raw = raw
            except OSError as error:  # A full disk must not interrupt networking.
                log.error("%s cannot be written: %s", self._path, error)
        return completed
