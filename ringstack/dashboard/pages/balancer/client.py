"""API calls and form handling that the load balancer pages share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import quote

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.compute.servers import server_names
from ringstack.dashboard.pages.network import networks
from ringstack.dashboard.request_context import PREFIX, PageRequest, raise_for_status

Resource = dict[str, Any]

API_PATH = "/load-balancer/v2/lbaas"
MONITOR_TIMING = {"delay": 5, "timeout": 3, "max_retries": 2}


async def call_api(context: PageRequest, method: str, path: str, body: Any = None) -> Any:
    """Call the Load Balancer API, and return the resource or list in the response."""
    reply = await context.call_api(method, API_PATH + path, body)
    wrapper = raise_for_status("The load balancer service", reply).body or {}
    return next((value for key, value in wrapper.items() if not key.endswith("_links")), None)


def path_id(context: PageRequest, variable: str) -> str:
    """Return a path variable, quoted for use in another URL."""
    return quote(context.path_params[variable], safe="")


async def balancer_of(context: PageRequest, child: Resource) -> Any:
    """Return the load balancer of a listener or a pool."""
    return await call_api(context, "GET", f"/loadbalancers/{child['loadbalancers'][0]['id']}")


async def submit(
    context: PageRequest,
    change: Awaitable[str],
    page: Callable[[PageRequest, str], Awaitable[Response]],
) -> Response:
    """Redirect to the path that `change` returns, or render `page` with the reason of a refusal."""
    try:
        return login.redirect(PREFIX + await change)
    except Refused as error:
        if error.code in {"LogIn", "BadAction"}:
            raise
        return await page(context, error.message)


def unknown_action() -> NotFound:
    """Return the error for an action that a page does not have."""
    return NotFound("BadAction", "Unknown action.")


def port_in(context: PageRequest, field: str, default: int = 0) -> int:
    """Return the port number in a form field, or raise Refused."""
    text = context.field(field).strip() or str(default)
    if not is_number(text) or not 1 <= int(text) <= 65535:
        raise Refused("BadPort", "A port must be a number from 1 to 65535.")
    return int(text)


def listener_in(context: PageRequest) -> Resource:
    """Return the listener attributes in the fields `protocol`, `port` and `certificate`."""
    protocol = context.field("protocol")
    port = port_in(context, "port", {"HTTP": 80, "TCP": 0}.get(protocol, 443))
    listener = {"name": f"{protocol.lower()}-{port}", "protocol": protocol, "protocol_port": port}
    if context.field("certificate"):
        listener["default_tls_container_ref"] = context.field("certificate")
    return listener


def monitor_in(context: PageRequest) -> Resource | None:
    """Return the health monitor in the fields `check` and `check_path`, if one is selected."""
    check, path = context.field("check"), context.field("check_path").strip()
    if path and check != "HTTP":
        raise Refused("BadPath", "Only an HTTP health check has a path.")
    if not check:
        return None
    return {"type": check, **MONITOR_TIMING, **({"url_path": path} if path else {})}


async def server_members(context: PageRequest, vip_subnet_id: str, port: int) -> list[Resource]:
    """Return a member for each server in the field `server`, preferring the VIP's subnet."""
    if not (server_ids := context.form.get("server", [])):
        return []
    names = await server_names(context)
    query = f"project_id={context.session.project_id}&fields=device_id&fields=fixed_ips"
    ports = (await networks.call_api(context, "GET", f"/ports?{query}"))["ports"]
    members = []
    for server_id in server_ids:
        name = names.get(server_id, server_id)
        ips = [ip for item in ports if item["device_id"] == server_id for ip in item["fixed_ips"]]
        if not ips:
            raise Refused("NoAddress", f"Server {name} has no IP address.")
        ip = min(ips, key=lambda ip: (ip["subnet_id"] != vip_subnet_id, ":" in ip["ip_address"]))
        location = {"address": ip["ip_address"], "subnet_id": ip["subnet_id"]}
        members.append({"name": name, "protocol_port": port, **location})
    return members
