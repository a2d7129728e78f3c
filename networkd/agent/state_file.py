"""What this host has, on disk: the one thing that the agent remembers, for when the API does not (`networkd.plan.retained_ports`)."""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from core.real import write_durably
from networkd.contract import HostState, RetainedPort
from networkd.plan.retained_ports import own_part, strange, with_kept

log = logging.getLogger("ringstack.network")

FILE = "network-has.json"
NOTHING = HostState("", "")


class Memory:
    """A file. Without it, or when it cannot be written, the host is as it is told."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._raw = path.read_bytes() if path.exists() else b""
        self._has = NOTHING
        self.kept: dict[str, RetainedPort] = {}  # of which the last state said nothing
        try:
            self._has = msgspec.json.decode(self._raw, type=HostState) if self._raw else NOTHING
        except msgspec.MsgspecError as error:
            log.error("%s cannot be read: %s", path, error)

    def complete(self, state: HostState) -> HostState:
        """A state that was told, and what else this host has and was not told to remove."""
        found = with_kept(state, self._has)
        self.kept, before = strange(found, state), self.kept
        if self.kept.keys() - before.keys():
            unknown = ", ".join(sorted(found.own - state.own))
            log.warning("the API knows nothing of %s: they stay as they are", unknown)
        self._has = own_part(found)
        raw = msgspec.json.encode(self._has)
        if raw != self._raw:
            try:
                write_durably(self._path, raw)
                self._raw = raw
            except OSError as error:  # a full disk keeps nobody from the network
                log.error("%s cannot be written: %s", self._path, error)
        return found
