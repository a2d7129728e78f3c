"""A fake network agent that immediately reports its desired state as applied."""

from __future__ import annotations

import json
import threading
import urllib.error
import urllib.request
from pathlib import Path
from typing import Self

import msgspec

from core.auth.keyring import Keyring
from core.auth.service_token import ServiceIdentity
from core.real import RealEnv
from networkd.contract import HostReport, HostState

WAIT_S = 2
RETRY_S = 0.2


class ReportingHost(threading.Thread):
    """A thread that polls a host's desired state and confirms it, until stopped."""

    def __init__(self, data: Path, auth_url: str, name: str = "host1") -> None:
        super().__init__(daemon=True)
        keyring = Keyring(data / "keys" / "token")
        keyring.load()
        self._identity = ServiceIdentity(RealEnv(1), keyring)
        self._url = f"{auth_url.rpartition('/identity')[0]}/network/host/{name}"
        self._name = name
        self._told = threading.Event()

    def _call(self, query: str, body: bytes | None = None) -> bytes:
        headers = {
            "X-Auth-Token": self._identity.token(),
            "Content-Type": "application/json",
        }
        request = urllib.request.Request(self._url + query, body, headers)
        with urllib.request.urlopen(request, timeout=30) as response:
            response_body: bytes = response.read()
        return response_body

    def _report(self, state: HostState | None) -> None:
        report = HostReport("", "192.0.2.1")
        if state is not None:
            ports = [port.id for n in state.networks for port in n.ports if port.host == self._name]
            report = HostReport(
                state.version,
                "192.0.2.1",
                tuple(ports),
                tuple(router.id for router in state.routers),
            )
        self._call("", json.dumps(msgspec.to_builtins(report)).encode())

    def run(self) -> None:
        known_version, state = "", HostState("", self._name)
        while not self._told.is_set():
            try:
                if not known_version:
                    self._report(None)
                raw = self._call(f"?seen={known_version}&wait_s={WAIT_S}")
                polled_state = msgspec.json.decode(raw, type=HostState)
                if (
                    polled_state.version != known_version
                ):  # An unchanged response contains only the version.
                    known_version, state = polled_state.version, polled_state
                self._report(state)
            except (urllib.error.URLError, OSError):
                self._told.wait(RETRY_S)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self._told.set()
        self.join(30)
