"""Version discovery and `/v2/info/…`: import methods, stores and quota usage."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.route import OWN, PUBLIC, Route
from imaged import limits, quota
from imaged.db import images
from imaged.ingest.importer import METHODS
from imaged.service import STORE, Handlers

CURRENT = "v2.17"
SUPPORTED = tuple(f"v2.{minor}" for minor in (15, 13, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2, 1, 0))


class Info(Handlers):
    """Handlers for discovering import methods, stores, usage and API versions."""

    def routes(self) -> list[Route]:
        return [
            Route("GET", "/", PUBLIC, self.versions, 300),
            Route("GET", "/versions", PUBLIC, self.versions),
            Route("GET", "/v2", PUBLIC, self.versions, 300),
            Route("GET", "/v2/info/import", OWN, self.methods),
            Route("GET", "/v2/info/stores", OWN, self.stores),
            Route("GET", "/v2/info/stores/detail", "stores_info_detail", self.stores_detail),
            Route("GET", "/v2/info/usage", OWN, self.usage),
        ]

    async def versions(self, call: ApiRequest) -> dict[str, Any]:
        """List the API versions."""
        links = [{"rel": "self", "href": call.url("v2") + "/"}]
        rows = [(CURRENT, "CURRENT"), *((name, "SUPPORTED") for name in SUPPORTED)]
        return {"versions": [{"id": name, "status": state, "links": links} for name, state in rows]}

    async def methods(self, call: ApiRequest) -> dict[str, Any]:
        """List the import methods."""
        del call
        value = {
            "description": "Import methods available.",
            "type": "array",
            "value": list(METHODS),
        }
        return {"import-methods": value}

    async def stores(self, call: ApiRequest) -> dict[str, Any]:
        """List the single store."""
        del call
        return {"stores": [_store()]}

    async def stores_detail(self, call: ApiRequest) -> dict[str, Any]:
        """List the single store with its type and properties."""
        call.allow()
        properties = {"chunk_size": 4 << 20, "thin_provisioning": True}
        detail = {**_store(), "type": "ringstack", "weight": 0, "properties": properties}
        return {"stores": [detail]}

    async def usage(self, call: ApiRequest) -> dict[str, Any]:
        """Return the quota usage and limits of the caller's project."""
        project_id = call.identity.project_id
        if not project_id:
            return {"usage": {}}
        async with self._service.database.read() as db:
            project_limits = await limits.get_project_limits(db, project_id)
            used = quota.usage(await images.list_sizes(db, project_id))
        return {
            "usage": {
                name: {"usage": used[name], "limit": project_limits.get(name, -1)}
                for name in quota.RESOURCES
            }
        }


def _store() -> dict[str, Any]:
    return {"id": STORE, "default": "true", "description": "Frozen volumes on the ring"}
