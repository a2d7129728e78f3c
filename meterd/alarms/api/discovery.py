"""What there is: versions and capabilities."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.route import OWN, PUBLIC, Route
from meterd.alarms.fault import not_built

CAPABILITIES = {
    "api": {
        "alarms:query:simple": True,
        "alarms:query:complex": True,
        "alarms:history:query:simple": True,
        "alarms:history:query:complex": True,
    },
    "alarm_storage": {"storage:production_ready": True},
}
MEDIA = "application/vnd.openstack.telemetry-v2"


class Discovery:
    """The same for everybody."""

    def routes(self) -> list[Route]:
        """What is served."""
        return [
            Route("GET", "/", PUBLIC, self.versions),
            Route("GET", "/v2/capabilities", OWN, self.capabilities),
            Route("GET", "/v2/metrics", OWN, self.metrics),
        ]

    async def versions(self, call: ApiRequest) -> dict[str, Any]:
        """One."""
        links = [
            {"href": call.url("v2"), "rel": "self"},
            {"href": "https://docs.openstack.org/", "rel": "describedby", "type": "text/html"},
        ]
        types = [
            {"base": f"application/{kind}", "type": f"{MEDIA}+{kind}"} for kind in ("json", "xml")
        ]
        version = {"id": "v2", "links": links, "media-types": types, "status": "stable"}
        return {"versions": {"values": [version | {"updated": "2013-02-13T00:00:00Z"}]}}

    async def capabilities(self, call: ApiRequest) -> dict[str, Any]:
        """What queries may say."""
        del call
        return CAPABILITIES

    async def metrics(self, call: ApiRequest) -> None:
        """Aodh's own has it only when its operator wants it."""
        del call
        raise not_built("Counts of evaluations are not built.")
