"""`OS::Octavia::*` types, which are also available under the older `OS::Neutron::LBaaS::*` names.

A load balancer accepts one change at a time. `call` reports a busy load balancer as Unavailable,
so the engine rolls the step back and repeats it in a later pass.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import Conflict, NotFound, Refused, Unavailable
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources import quota
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    not_implemented,
)
from ringstack.services.orchestration.resources.network import BASE as NETWORKS
from ringstack.services.orchestration.resources.network import FLAG, LIST, TEXT
from ringstack.services.orchestration.resources.rest_resource import (
    RestResource,
    service_attributes,
)
from ringstack.services.orchestration.template.resolver import UNKNOWN

BASE = "/load-balancer/v2/lbaas"
# Property -> (API field, collection) for the properties that take a name or an ID.
REFERENCES = {
    "default_pool": ("default_pool_id", f"{BASE}/pools"),
    "l7policy": ("", f"{BASE}/l7policies"),
    "listener": ("listener_id", f"{BASE}/listeners"),
    "loadbalancer": ("loadbalancer_id", f"{BASE}/loadbalancers"),
    "pool": ("pool_id", f"{BASE}/pools"),
    "redirect_pool": ("redirect_pool_id", f"{BASE}/pools"),
    "subnet": ("subnet_id", f"{NETWORKS}/subnets"),
    "vip_subnet": ("vip_subnet_id", f"{NETWORKS}/subnets"),
}
ENABLED = {"admin_state_up": Property("boolean", default=True, change=IN_PLACE)}
COMMON = {**ENABLED, "name": TEXT, "description": TEXT}
FIXED_TEXT = Property(change=REPLACE)
PORT = Property("integer", required=True, minimum=1, maximum=65_535, change=REPLACE)
POOL = Property(required=True, change=REPLACE, refers="pool")
SECONDS = Property("integer", required=True, minimum=0, change=IN_PLACE)


def choice(values: str, change: str | None = None, *, required: bool = True) -> Property:
    """Return the schema of a string that must be one of the space-separated `values`."""
    return Property(required=required, allowed=tuple(values.split()), change=change)


PROTOCOL = choice("TCP HTTP HTTPS TERMINATED_HTTPS PROXY UDP", REPLACE)


async def call(
    context: ResourceContext, method: str, target: str, body: Any = None, *, as_admin: bool = False
) -> Any:
    """Send a request to the load-balancing service and return the response body.

    Raises:
        Unavailable: The load balancer is applying another change.
        Refused: The service rejects the request.
    """
    try:
        return await context.request(method, target, body, as_admin=as_admin)
    except Conflict as error:
        if error.code != "ChangePending":
            raise
        raise Unavailable("Busy", error.message) from None


def is_active(current: Mapping[str, Any]) -> bool:
    """Return True if an Octavia object has no pending change. Raises Refused in status ERROR."""
    if current["provisioning_status"] == "ERROR":
        raise Refused("Failed", f"{current['id']} has the provisioning status ERROR")
    return bool(current["provisioning_status"] == "ACTIVE")


class OctaviaResource(RestResource):
    """Base class for a load balancer and its parts."""

    names: ClassVar = {"tenant_id": "project_id"}
    parent: ClassVar[str] = ""  # The property that identifies the object above `path` in the URL.
    delete_query: ClassVar[str] = ""
    one_required: ClassVar[tuple[str, ...]] = ()  # At least one of these properties must be set.
    # Property -> (another property, its values) that make the first property mandatory.
    required_if: ClassVar[Mapping[str, tuple[str, tuple[str, ...]]]] = {}

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, including those that depend on each other."""
        validated = super().validate_properties(values, location)
        if self.one_required and all(validated[name] is None for name in self.one_required):
            names = ", ".join(self.one_required)
            text = f"At least one of the following properties must be specified: {names}."
            raise TemplateFault(text, location)
        for name, (other, triggers) in self.required_if.items():
            if validated[name] is None and validated[other] in triggers:
                text = f"Property {name} is required when {other} is {validated[other]}."
                raise TemplateFault(text, location)
        return validated

    async def request(
        self, context: ResourceContext, method: str, target: str, body: Any = None
    ) -> Any:
        """Call Octavia, with administrator rights if another project owns the resource."""
        is_foreign = context.properties.get("tenant_id") not in {None, context.stack["project_id"]}
        return await call(context, method, target, body, as_admin=is_foreign)

    async def _resolve(self, context: ResourceContext, name: str, value: Any) -> str:
        path = REFERENCES[name][1]
        return await context.find(path, path.rpartition("/")[2], value)

    async def _collection(self, context: ResourceContext) -> str:
        if not self.parent:
            return self.path
        if "parent_id" not in context.data:
            value = context.properties.get(self.parent)
            context.data["parent_id"] = await self._resolve(context, self.parent, value)
        return f"{REFERENCES[self.parent][1]}/{context.data['parent_id']}/{self.path}"

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Convert properties to API fields. A null value resets its field to the default."""
        body = {}
        for name, value in properties.items():
            if name not in REFERENCES:
                body[self.names.get(name, name)] = value
            elif name != self.parent:
                object_id = await self._resolve(context, name, value) if value else None
                body[REFERENCES[name][0]] = object_id
        if "name" in body and body["name"] is None:
            body["name"] = context.generated_name()
        return body

    async def create(self, context: ResourceContext) -> str:
        fields = await self.request_body(context, context.properties)
        body = {self.singular: {key: value for key, value in fields.items() if value is not None}}
        response = await self.request(context, "POST", await self._collection(context), body)
        return str(response[self.singular]["id"])

    async def show(self, context: ResourceContext) -> dict[str, Any]:
        path = f"{await self._collection(context)}/{context.id}"
        current: dict[str, Any] = (await self.request(context, "GET", path))[self.singular]
        if current["provisioning_status"] == "DELETED":
            raise NotFound("NotFound", f"{self.singular} {context.id} was deleted")
        return current

    async def check_create_complete(self, context: ResourceContext) -> bool:
        return is_active(await self.show(context))

    async def check_health(self, context: ResourceContext) -> None:
        is_active(await self.show(context))

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        if body := await self.request_body(context, changed):
            path = f"{await self._collection(context)}/{context.id}"
            await self.request(context, "PUT", path, {self.singular: body})

    async def remove(self, context: ResourceContext) -> None:
        path = f"{await self._collection(context)}/{context.id}{self.delete_query}"
        await self.request(context, "DELETE", path)


class LoadBalancer(OctaviaResource):
    """OS::Octavia::LoadBalancer: a virtual IP address that distributes traffic to members."""

    path, singular, delete_query = f"{BASE}/loadbalancers", "loadbalancer", "?cascade=true"
    attributes: ClassVar = service_attributes(
        "flavor_id", "pools", "vip_address", "vip_port_id", "vip_subnet_id"
    )
    properties: ClassVar = {
        **COMMON,
        **dict.fromkeys(("provider", "tenant_id", "vip_address"), FIXED_TEXT),
        "vip_subnet": Property(required=True, change=REPLACE, refers="subnet"),
        **not_implemented("availability_zone", "flavor"),
    }


class Listener(OctaviaResource):
    """OS::Octavia::Listener: a port on which a load balancer accepts connections."""

    path, singular = f"{BASE}/listeners", "listener"
    one_required = ("loadbalancer", "default_pool")
    required_if: ClassVar = {"default_tls_container_ref": ("protocol", ("TERMINATED_HTTPS",))}
    attributes: ClassVar = service_attributes("default_pool_id", "loadbalancers")
    properties: ClassVar = {
        **COMMON,
        "protocol": PROTOCOL,
        "protocol_port": PORT,
        "loadbalancer": Property(change=REPLACE, refers="loadbalancer"),
        "default_pool": Property(change=IN_PLACE, refers="pool"),
        "default_tls_container_ref": TEXT,
        "sni_container_refs": LIST,
        "allowed_cidrs": LIST,
        "connection_limit": Property("integer", default=-1, minimum=-1, change=IN_PLACE),
        "tenant_id": FIXED_TEXT,
    }

    async def create(self, context: ResourceContext) -> str:
        """Create the listener, by default on the load balancer of its default pool."""
        if not context.properties["loadbalancer"]:
            pool_id = await self._resolve(context, "pool", context.properties["default_pool"])
            (balancer,) = (await context.get(f"{BASE}/pools/{pool_id}", "pool"))["loadbalancers"]
            context.properties = {**context.properties, "loadbalancer": balancer["id"]}
        return await super().create(context)


class Pool(OctaviaResource):
    """OS::Octavia::Pool: a group of members and the algorithm that selects one."""

    path, singular = f"{BASE}/pools", "pool"
    one_required = ("listener", "loadbalancer")
    attributes: ClassVar = service_attributes("healthmonitor_id", "listeners", "members")
    properties: ClassVar = {
        **COMMON,
        "protocol": PROTOCOL,
        "lb_algorithm": choice("ROUND_ROBIN LEAST_CONNECTIONS SOURCE_IP SOURCE_IP_PORT", IN_PLACE),
        "listener": Property(change=REPLACE, refers="listener"),
        "loadbalancer": Property(change=REPLACE, refers="loadbalancer"),
        "session_persistence": Property(
            "map",
            change=IN_PLACE,
            parts={"type": choice("SOURCE_IP HTTP_COOKIE APP_COOKIE"), "cookie_name": Property()},
        ),
        "tls_enabled": FLAG,
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, including the cookie name of the session persistence."""
        validated = super().validate_properties(values, location)
        if isinstance(persistence := validated["session_persistence"], dict):
            has_name = bool(persistence.get("cookie_name"))
            if (persistence["type"], has_name) in {("APP_COOKIE", False), ("SOURCE_IP", True)}:
                rule = "must NOT be specified" if has_name else "is required"
                text = f"Property cookie_name {rule} when session_persistence type is set to"
                raise TemplateFault(f"{text} {persistence['type']}.", location)
        return validated


class PoolMember(OctaviaResource):
    """OS::Octavia::PoolMember: an address and port that receives a pool's traffic."""

    path, singular, parent = "members", "member", "pool"
    attributes: ClassVar = service_attributes("address", "pool_id")
    properties: ClassVar = {
        **ENABLED,
        "pool": POOL,
        "address": Property(required=True, change=REPLACE),
        "protocol_port": PORT,
        "subnet": Property(change=REPLACE, refers="subnet"),
        "weight": Property("integer", default=1, minimum=0, maximum=256, change=IN_PLACE),
        "monitor_address": TEXT,
        "monitor_port": Property("integer", minimum=1, maximum=65_535, change=IN_PLACE),
        "tags": LIST,
    }

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return await super().get_attributes(context) | {"pool_id": context.data["parent_id"]}


class HealthMonitor(OctaviaResource):
    """OS::Octavia::HealthMonitor: the periodic check of a pool's members."""

    path, singular = f"{BASE}/healthmonitors", "healthmonitor"
    attributes: ClassVar = service_attributes("pools")
    properties: ClassVar = {
        **ENABLED,
        "pool": POOL,
        "type": choice("PING TCP HTTP HTTPS TLS-HELLO UDP-CONNECT", REPLACE),
        "delay": SECONDS,
        "timeout": SECONDS,
        "max_retries": Property("integer", required=True, minimum=1, maximum=10, change=IN_PLACE),
        "http_method": choice(
            "GET HEAD POST PUT DELETE TRACE OPTIONS CONNECT PATCH", IN_PLACE, required=False
        ),
        "url_path": TEXT,
        "expected_codes": TEXT,
        "tenant_id": FIXED_TEXT,
    }

    async def release_for_replacement(self, context: ResourceContext) -> bool:
        """Delete the monitor first, because a pool can have only one."""
        if (await self.show(context))["provisioning_status"] != "PENDING_DELETE":
            await self.remove(context)
        return False


class L7Policy(OctaviaResource):
    """OS::Octavia::L7Policy: the action for HTTP requests that match all of the policy's rules."""

    path, singular = f"{BASE}/l7policies", "l7policy"
    required_if: ClassVar = {
        "redirect_pool": ("action", ("REDIRECT_TO_POOL",)),
        "redirect_url": ("action", ("REDIRECT_TO_URL",)),
    }
    attributes: ClassVar = service_attributes("rules")
    properties: ClassVar = {
        **COMMON,
        "listener": Property(required=True, change=REPLACE, refers="listener"),
        "action": choice("REJECT REDIRECT_TO_POOL REDIRECT_TO_URL", IN_PLACE),
        "redirect_pool": Property(change=IN_PLACE, refers="pool"),
        "redirect_url": TEXT,
        "position": Property("integer", minimum=1, change=IN_PLACE),
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, rejecting a redirect target that the action does not use."""
        validated = super().validate_properties(values, location)
        for name, (_, (action,)) in self.required_if.items():
            if validated[name] is not None and validated["action"] not in {action, UNKNOWN}:
                text = f"{name} property should only be specified for action with value {action}."
                raise TemplateFault(text, location)
        return validated

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the policy. Octavia itself clears the target of the previous action."""
        skipped = {name for name in (*self.required_if, "position") if changed.get(name) is None}
        await super().update(context, {name: changed[name] for name in changed.keys() - skipped})


class L7Rule(OctaviaResource):
    """OS::Octavia::L7Rule: one condition of an L7 policy."""

    path, singular, parent = "rules", "rule", "l7policy"
    required_if: ClassVar = {"key": ("type", ("HEADER", "COOKIE"))}
    properties: ClassVar = {
        **ENABLED,
        "l7policy": Property(required=True, change=REPLACE),
        "type": choice("HOST_NAME PATH FILE_TYPE HEADER COOKIE", IN_PLACE),
        "compare_type": choice("REGEX STARTS_WITH ENDS_WITH CONTAINS EQUAL_TO", IN_PLACE),
        "invert": Property("boolean", default=False, change=IN_PLACE),
        "key": TEXT,
        "value": Property(required=True, change=IN_PLACE),
    }


class Quota(quota.Quota):
    """OS::Octavia::Quota: a project's load-balancing quotas."""

    path, singular = f"{BASE}/quotas", "quota"
    properties: ClassVar = quota.limit_properties(
        "healthmonitor", "listener", "loadbalancer", "member", "pool"
    )


RESOURCE_TYPES: dict[str, RestResource] = {
    f"OS::{service}::{type_class.__name__}": type_class()
    for service in ("Octavia", "Neutron::LBaaS")
    for type_class in (LoadBalancer, Listener, Pool, PoolMember, HealthMonitor, L7Policy, L7Rule)
} | {"OS::Octavia::Quota": Quota()}
