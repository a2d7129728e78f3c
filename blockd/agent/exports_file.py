"""The exports file, which records a node's exports across daemon restarts."""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from blockd.agent.wire import OpenCall, RelayCall
from core.checksummed_json import without_sum
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt

log = logging.getLogger("ringstack.block")


class ExportsFile(msgspec.Struct):
    """The contents of the exports file.

    `owners` maps each volume ID to the owner name of this node's attachment.
    """

    exports: list[OpenCall] = []
    relays: list[RelayCall] = []
    owners: dict[str, str] = {}


def read_exports_file(path: Path) -> ExportsFile:
    """Read the exports file, correcting a single flipped bit.

    A file with worse damage is renamed and treated as empty, so that new exports can still be
    served.
    """
    try:
        return msgspec.json.decode(without_sum(path.read_bytes(), path.name), type=ExportsFile)
    except FileNotFoundError:
        return ExportsFile()
    except (Corrupt, *DECODE_ERRORS) as error:
        damaged_path = path.with_suffix(".damaged")
        path.replace(damaged_path)
        log.error(
            "%s cannot be read (%s) and was renamed to %s: its volumes are not exported until "
            "they are attached again",
            path,
            error,
            damaged_path.name,
        )
        return ExportsFile()
