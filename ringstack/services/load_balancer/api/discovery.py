"""Version discovery, and the fixed lists of providers, flavors and availability zones."""

from __future__ import annotations

from functools import partial

from core.api.call import ApiRequest
from core.api.route import PUBLIC, Route
from core.json_types import JsonObject
from ringstack.services.load_balancer.api.faults import missing
from ringstack.services.load_balancer.api.kinds import PROVIDERS
from ringstack.services.load_balancer.api.resources import ROOT
from ringstack.services.load_balancer.api.views import select_fields
from ringstack.services.load_balancer.rules import PREFIX

MINOR_VERSION = 29  # Added `vip_sg_ids`. Octavia's versions announce features and select nothing.
PROVIDER_VIEWS = [{"name": name, "description": text} for name, text in PROVIDERS.items()]


def discovery_routes() -> list[Route]:
    """Return the routes that need no database."""
    routes = [Route("GET", path, PUBLIC, _versions) for path in ("/", "/v2")]
    for path, resource, key, items in (
        ("providers", "provider", "providers", PROVIDER_VIEWS),
        ("flavors", "flavor", "flavors", []),
        ("availabilityzones", "availability-zone", "availability_zones", []),
        ("providers/{provider}/flavor_capabilities", "provider-flavor", "flavor_capabilities", []),
        (
            "providers/{provider}/availability_zone_capabilities",
            "provider-availability-zone",
            "availability_zone_capabilities",
            [],
        ),
    ):
        routes.append(
            Route(
                "GET", f"{ROOT}/{path}", f"{PREFIX}:{resource}:get_all", partial(_list, key, items)
            )
        )
    return routes


async def _versions(call: ApiRequest) -> JsonObject:
    links = [{"rel": "self", "href": call.url("v2")}]
    return {
        "versions": [
            {
                "id": f"v2.{minor}",
                "status": "CURRENT" if minor == MINOR_VERSION else "SUPPORTED",
                "links": links,
            }
            for minor in range(MINOR_VERSION + 1)
        ]
    }


async def _list(key: str, items: list[JsonObject], call: ApiRequest) -> JsonObject:
    call.allow(of={"project_id": call.identity.project_id})
    if (provider := call.variables.get("provider")) and provider not in PROVIDERS:
        raise missing("Provider", provider)
    return {key: [select_fields(call.query, item) for item in items]}
