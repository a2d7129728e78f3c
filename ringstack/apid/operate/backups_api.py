"""`/v1/backups`: the state of the cloud's own backups."""

from __future__ import annotations

import asyncio
from functools import partial

from core.api.call import ApiRequest
from core.api.route import Route
from core.backup_status import (
    FILE,
    LOCAL_DIRECTORY,
    REPOSITORY,
    S3,
    STORE,
    BackupStatus,
    configured_kinds,
    read_status,
    repository_copy,
)
from core.errors import RingstackError, describe
from core.installation import Config
from core.json_types import JsonObject
from ringstack.apid.operate import rules
from ringstack.apid.operate.backup_checks import backup_findings, coverage
from ringstack.apid.operate.service import Service
from ringstack.apid.operate.ttl_cache import TtlCache
from ringstack.noded.backup.contents import is_primary
from ringstack.noded.backup.recovery_key import was_shown
from ringstack.noded.backup.retention import created_us_of
from store.cluster_store import ClusterStore

LISTING_TTL_S = 1.0
LISTING_TIMEOUT_S = 5.0
ARCHIVES_MAX = 400  # More than the longest retention keeps.


class BackupsApi:
    """The backup operation of the operator API. It returns no key and no archive."""

    def __init__(self, service: Service) -> None:
        self._service = service
        # Callers share one listing, so a destination that hangs occupies only one thread.
        self._listings = {
            kind: TtlCache(partial(self._list, kind), LISTING_TTL_S)
            for kind in (STORE, LOCAL_DIRECTORY, S3)
        }

    def routes(self) -> list[Route]:
        return [Route("GET", "/v1/backups", rules.READ, self.show)]

    async def show(self, call: ApiRequest) -> JsonObject:
        """Return each destination's last copy and error, the archives and the `doctor` findings."""
        call.allow()
        report, config, status = await self._service.run(self._read_files)
        # Only the primary node writes to the destinations outside the cloud.
        kinds = configured_kinds(config) if report["is_primary"] else [STORE]
        listings = dict(zip(kinds, await asyncio.gather(*map(self._try_list, kinds)), strict=True))
        names = sorted({name for listed, _ in listings.values() for name in listed}, reverse=True)
        report["destinations"] = [
            _render_destination(kind, config, status, listings.get(kind, ((), None))[1])
            for kind in (*kinds, *([FILE] if FILE in status.copies else []))
        ]
        report["data_backup"] = None
        if config.backup.repository and report["is_primary"]:
            report["destinations"].insert(0, _render_destination(REPOSITORY, config, status, None))
        if (copy := repository_copy(status, config)) is not None:
            report["data_backup"] = {
                "created_us": copy.created_us,
                "holds": coverage(copy.excluded),
            }
        report["archives"] = [
            {
                "name": name,
                "created_us": created_us_of(name),
                "destinations": [kind for kind, (listed, _) in listings.items() if name in listed],
            }
            for name in names[:ARCHIVES_MAX]
        ]
        return {"backups": report}

    def _read_files(self) -> tuple[JsonObject, Config, BackupStatus]:
        installation, now_us = self._service.installation, self._service.env.wall_us()
        config = installation.config()
        report: JsonObject = {
            "node": config.node,
            "is_primary": is_primary(installation),
            "now_us": now_us,
            "interval_hours": config.backup.interval_hours,
            "keep_days": config.backup.keep_days,
            "recovery_key_saved": was_shown(installation),
            "findings": [finding._asdict() for finding in backup_findings(installation, now_us)],
        }
        return report, config, read_status(installation)

    async def _try_list(self, kind: str) -> tuple[frozenset[str], str | None]:
        """Return the names of a destination's archives, or the reason why they are unknown."""
        try:
            async with asyncio.timeout(LISTING_TIMEOUT_S):
                return frozenset(await self._listings[kind].get()), None
        except TimeoutError:
            return frozenset(), f"no response within {LISTING_TIMEOUT_S:.0f} seconds"
        except (RingstackError, OSError) as error:
            return frozenset(), describe(error)

    async def _list(self, kind: str) -> list[str]:
        # Imported here, because most API processes never list backups.
        from ringstack.noded.backup.destinations import (
            StoreDestination,
            archive_names,
            open_destination,
        )

        installation = self._service.installation
        cloud_id = installation.config().installation
        if kind == STORE:
            store = ClusterStore(self._service.cluster)
            return await archive_names(StoreDestination(store), cloud_id)

        async def list_external() -> list[str]:
            async with open_destination(installation, kind) as destination:
                return await archive_names(destination, cloud_id)

        # A directory on a network file system can block for a long time.
        return await asyncio.to_thread(lambda: asyncio.run(list_external()))


def _render_destination(
    kind: str, config: Config, status: BackupStatus, listing_error: str | None
) -> JsonObject:
    copy, settings = status.copies.get(kind), config.backup
    if kind == REPOSITORY:
        copy = repository_copy(status, config)
    locations = {
        REPOSITORY: settings.repository,
        STORE: "",
        LOCAL_DIRECTORY: settings.directory,
        S3: f"{settings.s3_endpoint.rstrip('/')}/{settings.s3_bucket}",
        FILE: copy.name if copy else "",
    }
    return {
        "kind": kind,
        "location": locations[kind],
        "last_copy": None
        if copy is None
        else {"name": copy.name, "created_us": copy.created_us, "size_bytes": copy.size_bytes},
        "error": status.errors.get(kind),
        "listing_error": listing_error,
    }
