"""API version discovery at `/` and `/v1`."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.route import PUBLIC, Route


class Discovery:
    """Version discovery endpoints."""

    def routes(self) -> list[Route]:
        """Return the discovery routes."""
        return [
            Route("GET", "/", PUBLIC, self.choices, 300),
            Route("GET", "/v1", PUBLIC, self.choices, 300),
        ]

    async def choices(self, call: ApiRequest) -> dict[str, Any]:
        """Return the version document, which lists only v1.0."""
        links = [{"rel": "self", "href": call.url("v1", "")}]
        return {"versions": [{"id": "v1.0", "status": "CURRENT", "links": links}]}
