"""The supervisor's response to changes of the shared settings.

The node daemon writes the cloud's values to `config.json`. The supervisor restarts the daemons
that have read the old values, and writes the new ones to `ringstack.toml`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Sequence

from core.errors import Conflict, Refused, RingstackError, describe
from core.installation import CONFIG, Config, Installation, public_addresses
from core.settings.shared import DAEMONS_BY_FIELD
from ringstack.noded.cluster_state.settings.items import SETTING_PREFIX, setting_values
from ringstack.supervisor.daemon import Daemon

log = logging.getLogger("ringstack.supervisor")

POLL_S = 0.5


def affected_daemons(old: Config, new: Config) -> set[str]:
    """Return the kinds of daemon, such as `proxy`, that must restart to apply `new`."""
    before, after = setting_values(old), setting_values(new)
    return {
        kind
        for field, kinds in DAEMONS_BY_FIELD.items()
        if before[SETTING_PREFIX + field] != after[SETTING_PREFIX + field]
        for kind in kinds
    }


def _stamp(installation: Installation) -> list[tuple[int, int]]:
    """Return a value that changes with the applied settings, and is empty if none is shared."""
    with contextlib.suppress(FileNotFoundError):
        paths = (installation.shared_settings, installation.data / CONFIG)
        return [(status.st_ino, status.st_mtime_ns) for status in (p.stat() for p in paths)]
    return []


async def follow(installation: Installation, daemons: Sequence[Daemon], applied: Config) -> None:
    """Apply changes until cancelled. `applied` is the configuration before the daemons started."""
    handled: list[tuple[int, int]] = []
    last_error = ""
    while True:
        await asyncio.sleep(POLL_S)
        try:
            if (stamp := _stamp(installation)) == handled:
                continue
            config = installation.config()
            is_readdressed = public_addresses(config) != public_addresses(applied)
            if is_readdressed or config.certificate != applied.certificate:
                await asyncio.to_thread(_renew_certificate, installation)
            kinds, applied = affected_daemons(applied, config), config
            # One at a time, so that the other proxies keep serving.
            for daemon in [each for each in daemons if each.spec.name.partition("-")[0] in kinds]:
                log.info("restarting %s to apply the shared settings", daemon.spec.name)
                await daemon.restart()
            await asyncio.to_thread(_refresh_file, installation)
            handled = stamp
        except Conflict:  # A command is changing the settings.
            continue
        except (RingstackError, OSError) as error:
            if describe(error) != last_error:
                last_error = describe(error)
                log.warning("cannot apply the shared settings: %s", last_error)


def _renew_certificate(installation: Installation) -> None:
    from ringstack.machine.certificate import refresh_self_signed_certificate

    refresh_self_signed_certificate(installation)


def _refresh_file(installation: Installation) -> None:
    from ringstack.settings.shared import refresh_file

    try:
        refresh_file(installation)
    except Refused as error:  # The cloud's values apply regardless of the file.
        log.info("%s may show old shared settings: %s", installation.settings_file, error.message)
