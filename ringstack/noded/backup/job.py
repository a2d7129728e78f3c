"""One backup: an archive is created, stored at every destination, and recorded in the status.

The node daemon runs `python -m ringstack.noded.backup.job --data DIR`, so that its own memory use
stays low.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import sys
from collections.abc import Callable
from pathlib import Path

import msgspec

from core.backup_status import (
    FILE,
    LOCAL_DIRECTORY,
    Copy,
    configured_kinds,
    record_failure,
    record_result,
)
from core.errors import Corrupt, RingstackError, describe
from core.installation import SECRETS, Installation
from core.runtime.parent_death import exit_with_parent
from ringstack.noded.backup.archive import DATA, Manifest
from ringstack.noded.backup.contents import keys_digest, state_digest
from ringstack.noded.backup.create import copy_durably, staged_archive
from ringstack.noded.backup.destinations import archive_names, open_destination
from ringstack.noded.backup.recovery_key import ensure_key
from ringstack.noded.backup.retention import archive_name, expired_names

log = logging.getLogger("ringstack.backup")

Report = Callable[[str], None]


def back_up(installation: Installation, report: Report) -> bool:
    """Store a new archive at every destination, and return True if all of them have it.

    A failure is reported, and recorded in the status file. Raises OSError if that is impossible.
    """
    kinds = configured_kinds(installation.config())
    try:
        ensure_key(installation)
        # A key that is created during the backup must start another backup.
        keys, state = keys_digest(installation), state_digest(installation)
        with staged_archive(installation) as (path, manifest):
            check_has_keys(installation, manifest)
            name = archive_name(manifest.installation, manifest.created_us)
            copy = Copy(name, manifest.created_us, path.stat().st_size, keys)
            errors, stored = {}, {}
            for kind in kinds:
                try:
                    asyncio.run(_store(installation, kind, name, path))
                    stored[kind] = _located(installation, copy) if kind == LOCAL_DIRECTORY else copy
                    report(f"{kind}: stored {name} ({copy.size_bytes:,} bytes)")
                except (RingstackError, OSError) as error:
                    errors[kind] = describe(error)
                    report(f"{kind}: failed: {errors[kind]}")
            record_result(installation, stored, errors, "" if errors else state)
    except (RingstackError, OSError) as error:
        report(f"cannot create the archive: {describe(error)}")
        record_failure(installation, describe(error))
        return False
    return not errors


def _located(installation: Installation, copy: Copy) -> Copy:
    directory = installation.config().backup.directory
    is_on_data_disk = Path(directory).stat().st_dev == installation.data.stat().st_dev
    return msgspec.structs.replace(copy, directory=directory, is_on_data_disk=is_on_data_disk)


def check_has_keys(installation: Installation, manifest: Manifest) -> None:
    """Raise Corrupt for an archive without keys, which would become the default of a restore."""
    for path in (installation.data / SECRETS, installation.object_keys / "0"):
        if f"{DATA}/{path.relative_to(installation.data)}" not in manifest.files:
            raise Corrupt("NoKeys", f"{path} is missing: restore it before the cloud restarts")


def back_up_to_file(installation: Installation, target: Path) -> Copy:
    """Write a new archive to one file. The errors are those of `create_local_archive`."""
    ensure_key(installation)
    keys = keys_digest(installation)
    with staged_archive(installation) as (path, manifest):
        copy_durably(path, target)
        copy = Copy(str(target), manifest.created_us, path.stat().st_size, keys)
        if not target.resolve().is_relative_to(installation.data.resolve()):
            record_result(installation, {FILE: copy}, {})
    return copy


async def _store(installation: Installation, kind: str, name: str, path: Path) -> None:
    config = installation.config()
    async with open_destination(installation, kind) as destination:
        await destination.put(name, path)
        try:
            names = await archive_names(destination, config.installation)
            for expired in expired_names(names, config.backup.keep_days, name):
                await destination.delete(expired)
        # The operator may have granted only the permission to write.
        except (RingstackError, OSError) as error:
            log.warning("%s: old archives were not deleted: %s", kind, describe(error))


def main(run: Callable[[Installation, Report], bool] = back_up) -> None:
    """Parse the arguments, run one backup, and exit with status 1 if it failed."""
    parser = argparse.ArgumentParser(prog="ringstack.noded.backup.job")
    parser.add_argument("--data", type=Path, required=True)
    arguments = parser.parse_args()
    exit_with_parent(str(os.getppid()))
    logging.basicConfig(level=logging.WARNING, format="%(message)s")
    log.setLevel(logging.INFO)
    sys.exit(not run(Installation(arguments.data), log.info))


if __name__ == "__main__":
    main()
