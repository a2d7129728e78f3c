"""Conversion of a node's files back to format 3, for the release before `formats.json`.

The files are converted and not restored from the pre-upgrade backup. A restore would lose the keys,
ring epochs and database rows that were created since the upgrade.
"""

from __future__ import annotations

from typing import Any

import msgspec

from core.data_format import FIRST_SHARED_FORMAT
from core.errors import Conflict, Refused
from core.format_record import FORMATS
from core.installation import CONFIG, Installation
from core.real import write_durably
from ringstack.settings.conversion import undo_conversion
from ringstack.upgrade.first_start import UPGRADING, node_lock, promised_format

PREVIOUS_FORMAT = 3
PREVIOUS_KEYS = (  # The previous release rejects a `config.json` with any other key.
    *("installation", "listen", "object_port", "api_port", "region", "domains", "proxy_count"),
    *("node", "zone", "ring_region", "cluster_listen", "plain_links", "objectd_count", "identity"),
    *("without", "former", "database", "public_url", "public_object_url", "trusted_proxies"),
    *("certificate", "certificate_key", "lifecycle_day_s", "shard_rows", "encrypt_objects"),
    *("storage_classes", "data_format"),
)


def roll_back(installation: Installation) -> list[str]:
    """Convert a stopped node's files, and return notices for the operator. This is idempotent.

    Raises:
        Conflict: The node is running, or its upgrade is incomplete.
        Refused: The node requires a newer shared format. Nothing is changed.
    """
    installation.config()
    if installation.supervisor_pid() is not None:
        raise Conflict("Running", "stop the node first (`ringstack down`) to roll it back")
    with node_lock(installation):
        if (installation.data / UPGRADING).exists():
            raise Conflict(
                "Upgrading", "the upgrade was interrupted: first complete it with `ringstack up`"
            )
        if (promised := promised_format(installation)) > FIRST_SHARED_FORMAT:
            raise Refused(
                "NewerDataFormat",
                f"cannot roll back, because this node requires shared format {promised}, which "
                "the previous release does not support (see docs/operations/upgrade.md)",
            )
        if installation.config().data_format <= PREVIOUS_FORMAT:
            return [f"The files of {installation.data} are not upgraded; nothing was changed."]
        undo_conversion(installation)
        (installation.data / FORMATS).unlink(missing_ok=True)
        _write_previous_config(installation)
    return [f"The files of {installation.data} have format {PREVIOUS_FORMAT} again."]


def _write_previous_config(installation: Installation) -> None:
    path = installation.data / CONFIG
    stored = msgspec.json.decode(path.read_bytes(), type=dict[str, Any])
    previous = {key: stored[key] for key in PREVIOUS_KEYS if key in stored}
    previous["data_format"] = PREVIOUS_FORMAT
    write_durably(path, msgspec.json.format(msgspec.json.encode(previous), indent=2) + b"\n")
