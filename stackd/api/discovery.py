"""`/` and `/v1`: which versions there are, and where."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.route import PUBLIC, Route


class Discovery:
    """What is served."""

    def routes(self) -> list[Route]:
        """The entry points."""
        return [
            Route("GET", "/", PUBLIC, self.choices, 300),
            Route("GET", "/v1", PUBLIC, self.choices, 300),
        ]

    async def choices(self, call: ApiRequest) -> dict[str, Any]:
        """The one version."""
        links = [{"rel": "self", "href": call.url("v1", "")}]
        return {"versions": [{"id": "v1.0", "status": "CURRENT", "links": links}]}
