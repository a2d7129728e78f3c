"""Drivers and conductors, which are read-only, and the routes of unsupported features."""

from __future__ import annotations

from functools import partial

from core.api.call import ApiRequest
from core.api.fault import Fault, bad_request
from core.api.route import Route
from core.json_types import JsonObject
from core.service.base import Component
from ringstack.services.baremetal.api.nodes import INTERFACES
from ringstack.services.baremetal.api.protocol import links, minor, require_version
from ringstack.services.baremetal.api.resource import authorized_node, query_flag, unsupported
from ringstack.services.baremetal.drivers.catalog import DRIVERS
from ringstack.services.baremetal.service import Service

NODE, DRIVER = "nodes/{node}", "drivers/{driver}"
ANY = "GET POST PUT PATCH DELETE"
# Feature, first minor version, status below that version, and "METHODS PATH RULE" for each route.
UNSUPPORTED = (
    (
        *("The port group API", 23, 404),
        "GET portgroups portgroup:list",
        "POST portgroups portgroup:create",
        "GET portgroups/{ident} portgroup:list",
        "PATCH portgroups/{ident} portgroup:update",
        "DELETE portgroups/{ident} portgroup:delete",
        "GET portgroups/{ident}/ports portgroup:list",
    ),
    (
        *("The port group API", 24, 404),
        f"GET {NODE}/portgroups portgroup:get",
        f"GET {NODE}/portgroups/detail portgroup:get",
    ),
    (
        *("RAID configuration", 12, 406),
        f"PUT {NODE}/states/raid node:set_raid_state",
        f"GET {DRIVER}/raid/logical_disk_properties driver:get_raid_logical_disk_properties",
    ),
    (
        *("BIOS configuration", 40, 404),
        f"GET {NODE}/bios node:bios:get",
        f"GET {NODE}/bios/{{ident}} node:bios:get",
    ),
    ("The firmware API", 86, 404, f"GET {NODE}/firmware node:firmware:get"),
    ("The console", 1, 404, f"PUT {NODE}/states/console node:set_console_state"),
    ("Changing the boot mode", 76, 404, f"PUT {NODE}/states/boot_mode node:set_boot_mode"),
    ("Secure boot", 76, 404, f"PUT {NODE}/states/secure_boot node:set_secure_boot"),
    (
        *("The indicator API", 1, 404),
        f"GET {NODE}/management/indicators node:get_indicator_state",
        f"GET {NODE}/management/indicators/{{ident}} node:get_indicator_state",
        f"PUT {NODE}/management/indicators/{{ident}} node:set_indicator_state",
    ),
    (
        *("The deploy template API", 55, 404),
        "GET deploy_templates deploy_template:get",
        "POST deploy_templates deploy_template:create",
        "GET deploy_templates/{ident} deploy_template:get",
        "PATCH deploy_templates/{ident} deploy_template:update",
        "DELETE deploy_templates/{ident} deploy_template:delete",
    ),
    ("The shard API", 82, 404, "GET shards shards:get"),
    ("The child node API", 83, 404, f"GET {NODE}/children node:get"),
    (
        *("Vendor passthru", 1, 404),
        f"{ANY} {NODE}/vendor_passthru node:vendor_passthru",
        f"GET {NODE}/vendor_passthru/methods node:vendor_passthru",
        f"{ANY} {DRIVER}/vendor_passthru driver:vendor_passthru",
        f"GET {DRIVER}/vendor_passthru/methods driver:vendor_passthru",
    ),
    (
        *("The API of ironic-python-agent", 22, 404),
        "GET lookup driver:ipa_lookup",
        "POST heartbeat/{ident} node:ipa_heartbeat",
    ),
)


class Drivers(Component[Service]):
    """The handlers for drivers and conductors. The responding API process is the conductor."""

    def routes(self) -> list[Route]:
        driver, conductor, since = "baremetal:driver:get", "baremetal:conductor:get", (1, 49)
        routes = [
            Route("GET", "/v1/drivers", driver, self.drivers),
            Route("GET", f"/v1/{DRIVER}", driver, self.driver),
            Route("GET", f"/v1/{DRIVER}/properties", f"{driver}_properties", self.properties),
            Route("GET", "/v1/conductors", conductor, self.conductors, since=since),
            Route("GET", "/v1/conductors/{hostname}", conductor, self.conductors, since=since),
        ]
        for feature, first, status, *lines in UNSUPPORTED:
            handler = partial(self._reject, feature, first, status)
            for *methods, path, rule in (str(line).split() for line in lines):
                routes += [Route(m, f"/v1/{path}", f"baremetal:{rule}", handler) for m in methods]
        return routes

    async def _reject(self, feature: str, first: int, status: int, call: ApiRequest) -> None:
        call.not_found_is_public = True
        if "node" in call.variables:
            async with self._database.read() as db:
                await authorized_node(db, call)
        if minor(call) < first:
            raise Fault(status, f"{feature} requires API version 1.{first}.")
        if not call.allowed:
            call.allow()
        raise unsupported(feature)

    def _view(self, call: ApiRequest, name: str, *, detail: bool) -> JsonObject:
        view: JsonObject = {"name": name, "hosts": [self._service.node]}
        view["links"] = links(call, "drivers", name)
        if minor(call) >= 14:
            view["properties"] = links(call, "drivers", name, "properties")
        if minor(call) >= 30:
            view["type"] = "dynamic"
            for interface, enabled in DRIVERS[name].interfaces.items():
                if detail and INTERFACES[interface] <= max(31, minor(call)):
                    view[f"default_{interface}_interface"] = enabled[0]
                    view[f"enabled_{interface}_interfaces"] = enabled
        return view

    async def drivers(self, call: ApiRequest) -> JsonObject:
        call.allow()
        call.query.reject_unknown("type", "detail", "fields")
        for name in call.query.exact("type", "detail"):
            require_version(call, 30, f"The parameter {name}")
        kind = call.query.get("type") or "dynamic"
        if kind not in {"classic", "dynamic"}:
            raise bad_request('"type" filter must be one of "classic" or "dynamic", if specified.')
        detail = query_flag(call, "detail") or "fields" in call.query
        names = sorted(DRIVERS) if kind == "dynamic" else []
        return {"drivers": [_select(call, self._view(call, n, detail=detail), 77) for n in names]}

    async def driver(self, call: ApiRequest) -> JsonObject:
        return _select(call, self._view(call, _driver_name(call), detail=True), 77)

    async def properties(self, call: ApiRequest) -> object:
        return DRIVERS[_driver_name(call)].properties

    async def conductors(self, call: ApiRequest) -> JsonObject:
        call.allow()
        call.query.reject_unknown("limit", "marker", "sort_key", "sort_dir", "fields", "detail")
        hostname, requested = self._service.node, call.variables.get("hostname")
        if requested not in {None, hostname}:
            raise Fault(404, f"Conductor {requested} could not be found.")
        view: JsonObject = {"hostname": hostname, "conductor_group": "", "alive": True}
        view["links"] = links(call, "conductors", hostname)
        if requested or query_flag(call, "detail") or "fields" in call.query:
            view |= {"drivers": sorted(DRIVERS), "created_at": None, "updated_at": None}
        view = _select(call, view, 49)
        return view if requested else {"conductors": [] if "marker" in call.query else [view]}


def _driver_name(call: ApiRequest) -> str:
    call.allow()
    name = call.variables["driver"]
    if name not in DRIVERS:
        raise Fault(404, f"Could not find the following driver(s) or hardware type(s): {name}.")
    return name


def _select(call: ApiRequest, view: JsonObject, first: int) -> JsonObject:
    """Apply the `fields` parameter, which exists from the minor version `first`."""
    if (selection := call.query.get("fields")) is None:
        return view
    require_version(call, first, "The fields parameter")
    if invalid := sorted(set(selection.split(",")) - view.keys()):
        raise bad_request(f'Field(s) "{", ".join(invalid)[:200]}" are not valid')
    return {name: view[name] for name in (*selection.split(","), "links")}
