"""Changes to the set of services that a cloud runs: `--without` and `--with`."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Collection

import msgspec

from apid.services import COMPUTE, enabled_services
from core.errors import Conflict, Refused
from core.installation import Config, Installation
from core.real import write_durably

# The services for which `apid.disable` has run. A comparison with `config.json` also detects an
# edit of that file.
RECORD = "disabled-services"


def requested_without(
    installation: Installation, disable: Collection[str], enable: Collection[str]
) -> tuple[str, ...]:
    """Return the `without` setting that results from `--without` and `--with`.

    Raises:
        Refused: The options contradict each other, or an enabled service needs a disabled one.
        Conflict: The cloud does not allow the change now.
    """
    if both := sorted(set(disable) & set(enable)):
        raise Refused("BadOptions", f"pass either --with {both[0]} or --without {both[0]}")
    current = installation.config().without if installation.exists else ()
    without = tuple(sorted({*current, *disable} - set(enable)))
    enabled_services(without)
    if installation.exists and set(without) != set(current):
        _check_changeable(installation, installation.config(), without)
    return without


def _check_changeable(installation: Installation, config: Config, without: Collection[str]) -> None:
    if COMPUTE in without and COMPUTE not in config.without:
        raise Conflict(
            "Settled",
            "--without compute was not set when the cloud was created and cannot change: omit "
            "it, or create another cloud with --data",
        )
    has_database = config.database or installation.database_file.exists()
    in_use = {"compute-api", "block-storage"}.intersection(without).difference(config.without)
    if in_use and config.cluster_listen and not has_database:
        raise Conflict(
            "NotPrimary",
            f"this node cannot check whether {min(in_use)} is in use: disable it on the primary "
            "node first, then add it to `without` in this node's config.json",
        )
    if installation.supervisor_pid() is not None:
        raise Conflict("Running", "stop the cloud first (`ringstack down`) to change its services")
    if config.database and config.cluster_listen:
        from noded.primary import membership_of

        if len(membership_of(installation).members) > 1:
            raise Conflict(
                "NotAlone",
                "nodes that share a database must run the same services: stop all nodes, and set "
                "`without` in the config.json of each (see docs/reference/settings.md)",
            )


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
        command = [sys.executable, "-m", "apid.disable", "--data", str(installation.data)]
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
        write_durably(record, "".join(f"{name}\n" for name in sorted(disabled)).encode())
    if set(without) != set(config.without):
        installation.write_config(msgspec.structs.replace(installation.config(), without=without))
