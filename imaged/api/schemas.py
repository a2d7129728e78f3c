"""JSON schemas of all resources, at `/v2/schemas/…`."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.route import OWN, Route
from imaged import schemas
from imaged.metadefs import schemas as metadef_schemas


class Schemas:
    """Handler for the static schema documents."""

    def __init__(self) -> None:
        self._documents = schemas.documents() | metadef_schemas.documents()

    def routes(self) -> list[Route]:
        return [Route("GET", f"/v2/schemas/{name}", OWN, self.show) for name in self._documents]

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """Return the schema document for the request path."""
        return self._documents[call.route.path.removeprefix("/v2/schemas/")]
