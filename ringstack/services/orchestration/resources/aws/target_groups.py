"""`AWS::ElasticLoadBalancingV2::TargetGroup`, and the registration of instances with it.

An Octavia pool needs a load balancer, but a target group does not. A target group is therefore only
a stack resource. Each load balancer that forwards to it gets a pool whose name is the group's ARN.

The functions here run while the engine polls, and are idempotent. A second change finds the load
balancer busy and raises Unavailable, and the next poll continues from there.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, ClassVar
from urllib.parse import quote, urlencode

import sqlalchemy as sa

from core.errors import NotFound, Refused, Unavailable
from core.json_types import JsonObject
from core.sql import rows
from ringstack.services.ec2.mapping import ids
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.aws.common import (
    TAGS,
    find_stack_resource,
    name_and_tags,
)
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    REQUIRED_STRING,
    Property,
    ResourceContext,
    ResourceType,
    coerce_property,
    not_implemented,
)
from ringstack.services.orchestration.resources.network import BASE as NETWORKS
from ringstack.services.orchestration.resources.network import TEXT
from ringstack.services.orchestration.resources.octavia import (
    BASE,
    FIXED_TEXT,
    PORT,
    call,
    is_active,
)
from ringstack.services.orchestration.template.resolver import has_unknown

PREFIX = "AWS::ElasticLoadBalancingV2::"
TARGET_GROUP, MEMBER_TYPE = f"{PREFIX}TargetGroup", "AWS::AutoScaling::Instance"
ARNS = "TargetGroupARNs"
KEY_VALUES = Property(
    "list", default=[], change=IN_PLACE, parts=dict.fromkeys(("Key", "Value"), REQUIRED_STRING)
)
PORT_NUMBER = Property("integer", minimum=1, maximum=65_535)
ALGORITHMS = {"round_robin": "ROUND_ROBIN", "least_outstanding_requests": "LEAST_CONNECTIONS"}
STICKINESS = {"lb_cookie": "HTTP_COOKIE", "app_cookie": "APP_COOKIE", "source_ip": "SOURCE_IP"}
DELAY = "deregistration_delay.timeout_seconds"
SETTINGS = {
    DELAY: Property("integer", default=0, minimum=0, maximum=3600),
    "load_balancing.algorithm.type": Property(default="round_robin", allowed=tuple(ALGORITHMS)),
    "stickiness.app_cookie.cookie_name": Property(),
    "stickiness.enabled": Property("boolean"),
    "stickiness.type": Property(allowed=tuple(STICKINESS)),
}


def limited_to(supported: str, others: str, change: str | None = None, **more: Any) -> Property:
    """Return the schema of a string for which AWS also allows the unimplemented `others`."""
    allowed, rejected = tuple(supported.split()), tuple(others.split())
    return Property(allowed=allowed, unsupported_values=rejected, change=change, **more)


def _bounded(default: int, minimum: int, maximum: int) -> Property:
    return Property("integer", default=default, minimum=minimum, maximum=maximum, change=IN_PLACE)


def settings_of(entries: Any, schemas: Mapping[str, Property], location: str = "") -> JsonObject:
    """Convert a list of `Key` and `Value` pairs to a dict with defaults. Raises TemplateFault."""
    settings = {key: schema.default for key, schema in schemas.items()}
    for entry in () if has_unknown(entries) else entries:
        key = entry["Key"]
        if key not in schemas:
            raise TemplateFault(f"{key[:80]} is not supported", location, kind="NotSupported")
        settings[key] = coerce_property(schemas[key], entry["Value"], f"{location}.{key}")
    return settings


def short_name(context: ResourceContext) -> str:
    """Return the `Name` property, or a generated name within AWS's limit of 32 characters."""
    generated = f"{context.stack['name'][:10]}-{context.row['name'][:12]}-{context.row['id'][:8]}"
    name = str(context.properties["Name"] or generated.replace("/", "-"))
    if len(name) > 32 or "/" in name:
        raise Refused("ValidationError", "Name must have at most 32 characters and no slash")
    return name


def new_arn(context: ResourceContext, path: str) -> str:
    """Return the ARN of the load-balancing resource `path` in the stack's project."""
    account = context.stack["project_id"]
    return f"arn:aws:elasticloadbalancing:{context.service.region}:{account}:{path}"


async def put_changes(
    context: ResourceContext, path: str, key: str, current: JsonObject, fields: JsonObject
) -> None:
    """Update the Octavia object `current` in collection `path`, if `fields` differ from it."""
    changed = {name: fields[name] for name in fields if not _matches(current[name], fields[name])}
    if changed:
        await call(context, "PUT", f"{path}/{current['id']}", {key: changed})


def _matches(current: Any, requested: Any) -> bool:
    if isinstance(current, dict) and isinstance(requested, dict):
        return requested.items() <= current.items()
    if isinstance(requested, list):
        return set(current or ()) == set(requested)
    return bool(current == requested)


async def _pools_of(context: ResourceContext, arn: str) -> list[JsonObject]:
    # An administrator's list would include the pools of other projects, which can use any name.
    query = f"name={quote(arn, safe='')}&project_id={context.stack['project_id']}"
    return await context.cloud.list(f"{BASE}/pools?{query}", "pools")


async def pool_for(context: ResourceContext, arn: str, balancer_id: str) -> str:
    """Return the ID of a target group's pool on a load balancer, after creating and filling it."""
    async with context.service.database.shared_transaction():
        values = (await find_stack_resource(context, arn, TARGET_GROUP))["properties"]
        pools = await _pools_of(context, arn)
        pool = next((pool for pool in pools if pool["loadbalancers"][0]["id"] == balancer_id), None)
        if pool is None:
            fields = {"name": arn, "loadbalancer_id": balancer_id, "protocol": values["Protocol"]}
            body = {"pool": fields | _pool_fields(values)}
            pool = (await call(context, "POST", f"{BASE}/pools", body))["pool"]
    await sync(context, arn)
    return str(pool["id"])


def _pool_fields(values: Mapping[str, Any]) -> JsonObject:
    settings = settings_of(values["TargetGroupAttributes"], SETTINGS)
    kind = settings["stickiness.type"] or (
        "source_ip" if values["Protocol"] == "TCP" else "lb_cookie"
    )
    persistence = {"type": STICKINESS[kind]}
    if kind == "app_cookie":
        persistence["cookie_name"] = settings["stickiness.app_cookie.cookie_name"]
    return {
        "lb_algorithm": ALGORITHMS[settings["load_balancing.algorithm.type"]],
        "session_persistence": persistence if settings["stickiness.enabled"] else None,
        "tags": name_and_tags(values)["tags"],
    }


async def sync(context: ResourceContext, arn: str) -> None:
    """Apply a target group's settings, health check and targets to all of its pools.

    Raises:
        NotFound: The project has no such target group.
        Unavailable: A change is still pending.
    """
    values = (await find_stack_resource(context, arn, TARGET_GROUP))["properties"]
    for pool in await _pools_of(context, arn):
        await _require_idle(context, pool)
        await put_changes(context, f"{BASE}/pools", "pool", pool, _pool_fields(values))
        await _sync_monitor(context, pool, values)
        async with context.service.database.shared_transaction():
            await _sync_members(context, pool, values)
        is_active(await _require_idle(context, pool))


async def _require_idle(context: ResourceContext, pool: JsonObject) -> JsonObject:
    """Return a pool's load balancer. Raises Unavailable while it has a pending change."""
    path = f"{BASE}/loadbalancers/{pool['loadbalancers'][0]['id']}"
    balancer: JsonObject = await context.get(path, "loadbalancer")
    if balancer["provisioning_status"].startswith("PENDING"):
        raise Unavailable("Busy", "the load balancer is applying a change")
    return balancer


async def is_balancer_active(context: ResourceContext, balancer_id: str) -> bool:
    """Return True if a load balancer has applied all changes. Raises Refused if it has failed."""
    return is_active(await context.get(f"{BASE}/loadbalancers/{balancer_id}", "loadbalancer"))


async def _sync_monitor(context: ResourceContext, pool: JsonObject, values: JsonObject) -> None:
    path, kind = f"{BASE}/healthmonitors", values["HealthCheckProtocol"] or values["Protocol"]
    fields = {
        "delay": values["HealthCheckIntervalSeconds"],
        "timeout": values["HealthCheckTimeoutSeconds"],
        "max_retries": values["HealthyThresholdCount"],
        "max_retries_down": values["UnhealthyThresholdCount"],
    }
    if kind != "TCP":
        fields["url_path"] = values["HealthCheckPath"] or "/"
        fields["expected_codes"] = (values["Matcher"] or {}).get("HttpCode") or "200"
    if pool["healthmonitor_id"]:
        monitor = await context.get(f"{path}/{pool['healthmonitor_id']}", "healthmonitor")
        if monitor["type"] == kind:
            await put_changes(context, path, "healthmonitor", monitor, fields)
            return
        await call(context, "DELETE", f"{path}/{monitor['id']}")
    body = {"healthmonitor": {**fields, "type": kind, "pool_id": pool["id"]}}
    await call(context, "POST", path, body)


async def _sync_members(context: ResourceContext, pool: JsonObject, values: JsonObject) -> None:
    """Replace a pool's members in one change. A member's name is its instance's ID."""
    path = f"{BASE}/pools/{pool['id']}/members"
    current = await context.cloud.list(path, "members")
    joined = {member["name"]: member for member in current}
    scaled = await _scaled_instances(context, pool["name"], set(joined))
    # The address of a scaling group's instance never changes, so it needs no further request.
    known = {
        name: {key: joined[name][key] for key in ("name", "address", "subnet_id")}
        for name in joined.keys() & scaled
    }
    targets = [*values["Targets"], *({"Id": server_id} for server_id in scaled)]
    check_port = values["HealthCheckPort"]
    members = {}
    for target in targets:
        if location := known.get(target["Id"]) or await _locate(context, target["Id"], values):
            port = target.get("Port") or values["Port"]
            monitor_port = None if check_port == "traffic-port" else int(check_port)
            members[location["address"], port, monitor_port] = location | {
                "protocol_port": port,
                "monitor_port": monitor_port,
            }
    existing = {(item["address"], item["protocol_port"], item["monitor_port"]) for item in current}
    if members.keys() != existing:
        await call(context, "PUT", path, {"members": list(members.values())})


async def _locate(context: ResourceContext, target_id: str, values: JsonObject) -> JsonObject:
    """Return the member fields that identify a target, or {} if it has no address in the VPC."""
    if values["TargetType"] == "ip":
        return {"address": target_id}
    try:
        server_id = await ids.resolve(context.cloud, ids.INSTANCE, target_id)
        network_id = await ids.resolve(context.cloud, ids.VPC, values["VpcId"])
    except NotFound:
        return {}
    query = urlencode({"device_id": server_id, "network_id": network_id})
    for port in await context.get(f"{NETWORKS}/ports?{query}", "ports"):
        for fixed_ip in port["fixed_ips"]:
            address, subnet_id = fixed_ip["ip_address"], fixed_ip["subnet_id"]
            if ":" not in address:
                return {"name": server_id, "address": address, "subnet_id": subnet_id}
    return {}


async def _scaled_instances(context: ResourceContext, arn: str, joined: set[str]) -> list[str]:
    """Return the IDs of the scaling group instances that belong in a target group.

    An instance that is still being created belongs there only once it has registered itself.
    """
    columns, stack_columns = stacks.RESOURCES.c, stacks.TABLE.c
    project = sa.select(stack_columns.id).where(
        stack_columns.project_id == context.stack["project_id"]
    )
    query = sa.select(stacks.RESOURCES).where(
        columns.stack_id.in_(project),
        columns.resolved_type == MEMBER_TYPE,
        columns.action != stacks.DELETE,
        columns.physical_id.is_not(None),
    )
    async with context.service.database.read() as db:
        instances = await rows.fetch_all(db, query.order_by(columns.physical_id))
    return [
        row["physical_id"]
        for row in instances
        if arn in (row["properties"].get(ARNS) or ())
        and (not _is_launching(row) or row["physical_id"] in {*joined, context.id})
    ]


def _is_launching(row: Mapping[str, Any]) -> bool:
    return bool(row["action"] == stacks.CREATE and row["status"] != stacks.COMPLETE)


async def _require_address(context: ResourceContext, target_id: str, values: JsonObject) -> None:
    if not await _locate(context, target_id, values):
        text = f"instance {target_id[:80]} has no IPv4 address in the VPC of the target group"
        raise Refused("InvalidTarget", text)


async def register(context: ResourceContext, arn: str) -> None:
    """Add the scaling group instance of `context` to a target group. Raises as `sync` does."""
    values = (await find_stack_resource(context, arn, TARGET_GROUP))["properties"]
    if values["TargetType"] != "instance":
        raise Refused("ValidationError", f"the target type of {arn} must be instance")
    await _require_address(context, context.id, values)
    await sync(context, arn)


async def deregister(context: ResourceContext, arn: str) -> int:
    """Remove instances that no longer belong in a target group; return its delay in seconds.

    Raises:
        Unavailable: A change is still pending.
    """
    try:
        group = await find_stack_resource(context, arn, TARGET_GROUP)
    except NotFound:
        return 0
    for pool in await _pools_of(context, arn):
        with contextlib.suppress(NotFound):  # The load balancer may be deleted concurrently.
            await _require_idle(context, pool)
            async with context.service.database.shared_transaction():
                await _sync_members(context, pool, group["properties"])
            await _require_idle(context, pool)
    return int(settings_of(group["properties"]["TargetGroupAttributes"], SETTINGS)[DELAY])


async def check_target_health(context: ResourceContext, arn: str) -> None:
    """Raise Refused if the instance of `context` fails the health check of a target group."""
    for pool in await _pools_of(context, arn):
        path = f"{BASE}/pools/{pool['id']}/members?name={context.id}"
        if any(item["operating_status"] == "ERROR" for item in await context.get(path, "members")):
            raise Refused("Unhealthy", f"the instance fails the health check of {arn}")


class TargetGroup(ResourceType):
    """AWS::ElasticLoadBalancingV2::TargetGroup: a set of targets and their health check."""

    properties: ClassVar = {
        "Name": FIXED_TEXT,
        "Port": PORT,
        "Protocol": limited_to("HTTP TCP", "HTTPS TLS UDP TCP_UDP GENEVE", REPLACE, required=True),
        "ProtocolVersion": limited_to("HTTP1", "HTTP2 GRPC", REPLACE, default="HTTP1"),
        "IpAddressType": limited_to("ipv4", "ipv6", REPLACE, default="ipv4"),
        "VpcId": Property(required=True, change=REPLACE),
        "TargetType": limited_to("instance ip", "lambda alb", REPLACE, default="instance"),
        "Targets": Property(
            "list", default=[], change=IN_PLACE, parts={"Id": REQUIRED_STRING, "Port": PORT_NUMBER}
        ),
        "HealthCheckEnabled": Property("boolean", allowed=(True,), change=IN_PLACE),
        "HealthCheckProtocol": Property(allowed=("HTTP", "HTTPS", "TCP"), change=IN_PLACE),
        "HealthCheckPort": Property(default="traffic-port", change=IN_PLACE),
        "HealthCheckPath": TEXT,
        "HealthCheckIntervalSeconds": _bounded(30, 5, 300),
        "HealthCheckTimeoutSeconds": _bounded(5, 2, 120),
        "HealthyThresholdCount": _bounded(5, 2, 10),
        "UnhealthyThresholdCount": _bounded(2, 2, 10),
        "Matcher": Property(
            "map", change=IN_PLACE, parts={"HttpCode": Property(), **not_implemented("GrpcCode")}
        ),
        "TargetGroupAttributes": KEY_VALUES,
        "Tags": TAGS,
    }
    attributes: ClassVar = dict.fromkeys(
        ("LoadBalancerArns", "TargetGroupArn", "TargetGroupFullName", "TargetGroupName"), ""
    )

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, including the attributes and the health check."""
        validated = super().validate_properties(values, location)
        settings_of(
            validated["TargetGroupAttributes"], SETTINGS, f"{location}.TargetGroupAttributes"
        )
        if validated["HealthCheckPort"] != "traffic-port":
            coerce_property(
                PORT_NUMBER, validated["HealthCheckPort"], f"{location}.HealthCheckPort"
            )
        is_tcp = (validated["HealthCheckProtocol"] or validated["Protocol"]) == "TCP"
        if is_tcp and (validated["HealthCheckPath"] or validated["Matcher"]):
            raise TemplateFault("a TCP health check has no HealthCheckPath or Matcher", location)
        return validated

    async def create(self, context: ResourceContext) -> str:
        """Verify that the VPC exists, and return the group's ARN."""
        network_id = await ids.resolve(context.cloud, ids.VPC, context.properties["VpcId"])
        await context.request("GET", f"{NETWORKS}/networks/{network_id}")
        return new_arn(context, f"targetgroup/{short_name(context)}/{context.row['id']}")

    async def check_create_complete(self, context: ResourceContext) -> bool:
        for target in context.properties["Targets"]:
            await _require_address(context, target["Id"], dict(context.properties))
        await sync(context, context.id)
        return True

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Delete the group's pools, and return True once they are gone."""
        pools = await _pools_of(context, context.id)
        for pool in pools:
            if pool["provisioning_status"] != "PENDING_DELETE":
                with contextlib.suppress(NotFound):
                    await call(context, "DELETE", f"{BASE}/pools/{pool['id']}")
        return not pools

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        balancer_arns = []
        for pool in await _pools_of(context, context.id):
            path = f"{BASE}/loadbalancers/{pool['loadbalancers'][0]['id']}"
            balancer_arns.append(balancer_arn(context, await context.get(path, "loadbalancer")))
        full_name = context.id.split(":", 5)[-1]
        return {
            "LoadBalancerArns": balancer_arns,
            "TargetGroupArn": context.id,
            "TargetGroupFullName": full_name,
            "TargetGroupName": full_name.split("/")[1],
        }


def balancer_arn(context: ResourceContext, balancer: JsonObject) -> str:
    """Return the ARN of an Octavia load balancer, whose description holds its AWS type."""
    kind = "net" if balancer["description"] == "network" else "app"
    return new_arn(context, f"loadbalancer/{kind}/{balancer['name']}/{balancer['id']}")
