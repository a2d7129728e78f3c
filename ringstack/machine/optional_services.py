"""Changes to the set of services that a cloud runs: `--without` and `--with`."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Collection

import msgspec

from core.errors import Conflict
from core.installation import Config, Installation
from core.real import write_durably
from ringstack.apid.services import COMPUTE, enabled_services

# The services for which `ringstack.apid.disable` has run.
RECORD = "disabled-services"


def check_services_changeable(
    installation: Installation, config: Config, without: Collection[str]
) -> None:
    """Raise Conflict if a change of `without` is safe only after a change on the other nodes."""
    has_database = config.database or installation.database_file.exists()
    in_use = {"compute-api", "block-storage"}.intersection(without).difference(config.without)
    if in_use and config.cluster_listen and not has_database:
        raise Conflict(
            "NotPrimary",
            f"this node cannot check whether {min(in_use)} is in use: disable it on the primary "
            "node first, then start this node with --force-services",
        )
    if config.database and config.cluster_listen:
        from ringstack.noded.database_cluster.record import is_managed
        from ringstack.noded.primary import membership_of

        if is_managed(config.database):
            raise Conflict(
                "NotAlone",
                "nodes that share a database must run the same services: change the setting on one "
                "node at a time, and restart each with --force-services",
            )
        if len(membership_of(installation).members) > 1:
            raise Conflict(
                "NotAlone",
                "nodes that share a database must run the same services: stop all nodes, change "
                "the setting on each, and start each with --force-services, the primary node first",
            )


def record_disabled(installation: Installation, names: Collection[str]) -> None:
    """Record that the database is prepared for these disabled services."""
    text = "".join(f"{name}\n" for name in sorted(names))
    write_durably(installation.data / RECORD, text.encode())


def apply_without(installation: Installation, without: tuple[str, ...]) -> None:
    """Prepare the database for newly disabled services, and save the setting.

    The cloud must be stopped. The API process enables a service again when it starts.

    Raises:
        Refused: An enabled service needs a disabled one.
        Conflict: A service cannot be disabled. The setting is unchanged.
    """
    enabled_services(without)
    config, record = installation.config(), installation.data / RECORD
    recorded = set(record.read_text().split()) if record.exists() else set()
    disabled = set(without) - {COMPUTE}
    if disabled - recorded and (config.database or installation.database_file.exists()):
        command = [sys.executable, "-m", "ringstack.apid.disable", "--data", str(installation.data)]
        result = subprocess.run(
            [*command, *sorted(disabled - recorded)],
            capture_output=True,
            text=True,
            cwd="/",
            check=False,
        )
        if result.returncode:
            raise Conflict("NotDisabled", result.stderr.strip())
    if disabled != recorded:
        record_disabled(installation, disabled)
    if set(without) != set(config.without):
        installation.write_config(msgspec.structs.replace(installation.config(), without=without))
