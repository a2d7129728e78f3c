"""Version and capability discovery for the Alarming API."""

from __future__ import annotations

from typing import Any

from core.api.call import ApiRequest
from core.api.route import OWN, PUBLIC, Route
from ringstack.services.telemetry.alarms.fault import not_implemented
from ringstack.services.telemetry.service import Component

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


class Discovery(Component):
    """Handlers for discovery, whose responses do not depend on the caller."""

    def routes(self) -> list[Route]:
        return [
            Route("GET", "/", PUBLIC, self.versions),
            Route("GET", "/v2/capabilities", OWN, self.capabilities),
            Route("GET", "/v2/metrics", OWN, self.metrics),
        ]

    @staticmethod
    async def versions(call: ApiRequest) -> dict[str, Any]:
        """List the only API version, v2."""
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
        """Return the supported queries, and whether `mailto:` actions are accepted."""
        del call
        has_mail = bool(self._service.mailer.settings.host)
        return CAPABILITIES | {"api": CAPABILITIES["api"] | {"alarms:actions:mailto": has_mail}}

    async def metrics(self, call: ApiRequest) -> None:
        """Return 501. Aodh also serves this endpoint only if the operator enables it."""
        del call
        raise not_implemented("Evaluation metrics are not supported.")
