"""The list of fuzz targets, their saved inputs and the checks that apply to all of them."""

from __future__ import annotations

import importlib
import logging
from pathlib import Path
from typing import Protocol, cast

# The prefixes of the modules that guide each target's fuzzer with their coverage.
TARGETS = {
    "backup_archive": ("ringstack.noded.backup.archive", "blockd.backup.manifest", "tarfile"),
    "chunked_body": ("proxy.s3.protocol.chunked",),
    # The search for a flipped bit would be too slow with instrumentation.
    "device_log": ("objectd.log.segment_", "objectd.log.writer", "objectd.device", "objectd.index"),
    "http_server": ("core.http", "core.api.server", "aiohttp.web_protocol"),
    "image_header": ("imaged.formats",),
    "nbd": ("blockd.nbd",),
    "rpc_frame": ("core.rpc", "objectd", "ringstack.noded.wire"),
    "volume_log": (
        "volume",
        "ringstack.services.queues.storage.codec",
        "ringstack.services.telemetry.store",
    ),
}
CRASHES = Path(__file__).parent / "crashes"


class Target(Protocol):
    """The functions of a module in `tests.fuzz.targets`."""

    def seeds(self) -> list[bytes]:
        """Return valid inputs."""

    def check(self, mode: int, data: bytes) -> bool:
        """Run the parser, assert its guarantees, and return True if it accepted the input.

        `mode` is the first byte of an input, and `data` is the rest.
        """


def load(name: str) -> Target:
    return cast("Target", importlib.import_module(f"tests.fuzz.targets.{name}"))


class _Tracebacks(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.logged: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info:
            self.logged.append(self.format(record))


def execute(target: Target, data: bytes) -> bool:
    """Check one input, and fail if the product logs a traceback for it."""
    tracebacks = _Tracebacks()
    logging.root.addHandler(tracebacks)
    try:
        accepted = target.check(data[0] if data else 0, data[1:])
    finally:
        logging.root.removeHandler(tracebacks)
    assert not tracebacks.logged, tracebacks.logged[0]
    return accepted


def split(data: bytes, size: int) -> list[bytes]:
    """Split data into pieces of `size` bytes, or into about 64 pieces if that gives fewer."""
    size = max(size, len(data) // 64, 1)
    return [data[start : start + size] for start in range(0, len(data), size)]
