"""The agent's main loop: one thread polls for the desired state, one applies it, one reports.

The agent stores nothing. After each start it fetches and applies the complete desired state.
"""

from __future__ import annotations

import http.client
import importlib
import json
import os
import signal
import ssl
import sys
import threading
import time
import traceback
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from .engine import Engine, Machine

TIMEOUT_S = 60.0  # Longer than a long poll.
RETRY_MIN_S, RETRY_MAX_S = 0.5, 15.0
OBSERVE_INTERVAL_S, HEARTBEAT_S = 3.0, 15.0
REPORT_PAUSE_S = 0.4  # Keeps the reports below the gateway's rate limit.
STOP_WAIT_S = 10.0  # How long a stop waits for a running `apply`.
OBSERVED_BYTES_MAX, ERROR_CHARS_MAX = 48 << 10, 1000
BLOCK_DEVICES = Path("/sys/block")


def log(text: str) -> None:
    """Write a message to the guest's console log."""
    sys.stderr.write(f"ringstack-agent: {text}\n")
    sys.stderr.flush()


def find_data_device(volume_id: str) -> Path | None:
    """Return the disk whose serial number starts a volume's ID, or None without a volume."""
    if not volume_id:
        return None
    for path in BLOCK_DEVICES.glob("*/serial"):
        if (serial := path.read_text().strip()) and volume_id.startswith(serial):
            return Path("/dev", path.parent.name)
    raise FileNotFoundError(f"volume {volume_id} is not attached")


def _encode(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, allow_nan=False).encode(errors="replace")


class GatewayClient:
    """A persistent HTTPS connection to the gateway, for one thread."""

    def __init__(self, config: Mapping[str, str]) -> None:
        context = ssl.create_default_context(cadata=config["ca"])
        address = config["gateway"].removeprefix("https://")
        self._connection = http.client.HTTPSConnection(address, timeout=TIMEOUT_S, context=context)
        self._headers = {
            "Authorization": f"Bearer {config['token']}",
            "Content-Type": "application/json",
        }

    def call(self, method: str, target: str, body: bytes | None = None) -> Any:
        """Return a route's JSON response, or None if it is empty. Errors raise OSError."""
        try:
            self._connection.request(method, f"/_guest/{target}", body, self._headers)
            response = self._connection.getresponse()
            data = response.read()
        except (OSError, http.client.HTTPException) as error:
            self._connection.close()
            raise ConnectionError(f"the gateway cannot be reached: {error}") from None
        if response.status >= 300:
            raise ConnectionError(f"the gateway returned {response.status}: {data[:200]!r}")
        return json.loads(data) if data else None


class Agent:
    """The agent of the guest that `config`, the content of `guest.json`, describes."""

    def __init__(self, config: Mapping[str, str], ca_file: Path) -> None:
        self._config, self._ca_file = config, ca_file
        self._poller, self._reporter = GatewayClient(config), GatewayClient(config)
        self._engine: Engine | None = None
        self._applying = threading.Lock()
        self._desired_changed, self._report_due = threading.Event(), threading.Event()
        self.stopping = threading.Event()
        # The threads replace these two values as a whole, and never modify them.
        self._desired: tuple[int, Mapping[str, Any]] = (0, {})
        self._progress: Mapping[str, Any] = {
            "boot_id": os.urandom(16).hex(),
            "applied_generation": 0,
            "failed_generation": 0,
            "error": "",
        }
        self._last_report, self._reported_s, self._observe_error = b"", 0.0, ""

    def start(self) -> None:
        """Start the threads."""
        steps = (self._poll, self.stopping), (self._report, self.stopping)
        for arguments in (*steps, (self._apply, self._desired_changed)):
            threading.Thread(target=self._repeat, args=arguments, daemon=True).start()

    def stop(self) -> None:
        """Stop the engine, and prevent further calls of `Engine.apply`."""
        self.stopping.set()
        self._applying.acquire(timeout=STOP_WAIT_S)
        if self._engine is not None:
            self._engine.stop()

    def _repeat(self, step: Callable[[], None], retry_now: threading.Event) -> None:
        """Run a step repeatedly. After an error, log it and retry with a growing delay."""
        delay_s, last_error = RETRY_MIN_S, ""
        while not self.stopping.is_set():
            try:
                step()
                delay_s, last_error = RETRY_MIN_S, ""
            except Exception as error:
                if last_error != (last_error := repr(error)):
                    is_brief = isinstance(error, ConnectionError)
                    log(last_error if is_brief else traceback.format_exc().strip())
                retry_now.wait(delay_s)
                delay_s = min(2 * delay_s, RETRY_MAX_S)

    def _poll(self) -> None:
        if reply := self._poller.call("GET", f"desired?seen={self._desired[0]}"):
            self._desired = reply["generation"], reply["desired"]
            self._desired_changed.set()

    def _apply(self) -> None:
        if not self._progress["error"]:
            self._desired_changed.wait()
        self._desired_changed.clear()
        generation, desired = self._desired
        try:
            with self._applying:
                if self.stopping.is_set():
                    return
                self._engine = self._engine or self._create_engine()
                self._engine.apply(desired)
        except Exception as error:
            text = str(error)[:ERROR_CHARS_MAX] or type(error).__name__
            self._progress = {**self._progress, "failed_generation": generation, "error": text}
            raise
        else:
            self._progress = {**self._progress, "applied_generation": generation, "error": ""}
            log(f"applied generation {generation}")
        finally:
            self._report_due.set()

    def _create_engine(self) -> Engine:
        config = self._config
        override = config.get("data_device")
        device = Path(override) if override else find_data_device(config["volume_id"])
        machine = Machine(
            config["guest_id"], device, config["gateway"], self._ca_file, self._report_due.set
        )
        module = importlib.import_module(f".{config['engine']}", __package__)
        engine: Engine = module.create_engine(machine)
        return engine

    def _observe(self) -> Mapping[str, Any]:
        """Return the engine's observed state, or an empty state if it is not available."""
        try:
            observed = self._engine.observe() if self._engine else {}
            if len(_encode(observed)) > OBSERVED_BYTES_MAX:
                raise ValueError("the observed state is too large")
        except Exception as error:
            if self._observe_error != repr(error):
                log(traceback.format_exc().strip())
            self._observe_error = repr(error)
            return {}
        self._observe_error = ""
        return observed

    def _report(self) -> None:
        self._report_due.clear()
        # Read the progress first, so that the observed state is never older than the generation.
        progress = self._progress
        report = _encode({**progress, "observed": self._observe()})
        if report != self._last_report or time.monotonic() - self._reported_s >= HEARTBEAT_S:
            self._reporter.call("POST", "report", report)
            self._last_report, self._reported_s = report, time.monotonic()
        self.stopping.wait(REPORT_PAUSE_S)
        self._report_due.wait(OBSERVE_INTERVAL_S)


def main(config_path: str) -> None:
    """Run the agent until SIGTERM, and then stop the engine."""
    config = json.loads(Path(config_path).read_text())
    ca_file = Path(config_path).with_name("ca.pem")
    ca_file.write_text(config["ca"])
    ca_file.chmod(0o644)
    # Blocking the signal for `sigwait` would also block it in the engine's processes.
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer)
    signal.signal(signal.SIGTERM, lambda *_: None)
    agent = Agent(config, ca_file)
    agent.start()
    while signal.SIGTERM not in os.read(reader, 64):
        pass
    log("stopping")
    agent.stop()
