"""`AWS::ElasticLoadBalancingV2::*` types on Octavia's API.

The physical ID of a load balancer or a listener is an ARN that ends with its Octavia ID.
As in `target_groups`, changes that need several steps are applied while the engine polls.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import ids, route_tables, security_groups
from ringstack.services.ec2.mapping.vpcs import external_network
from ringstack.services.orchestration.db.stacks import CHECK
from ringstack.services.orchestration.resources import octavia
from ringstack.services.orchestration.resources.aws import target_groups
from ringstack.services.orchestration.resources.aws.common import (
    TAGS,
    find_stack_resource,
    name_and_tags,
)
from ringstack.services.orchestration.resources.aws.listener_rules import (
    CONDITION_FIELDS,
    MATCH_ALL,
    l7_action,
    l7_rules,
)
from ringstack.services.orchestration.resources.aws.mapped import fetch, peers
from ringstack.services.orchestration.resources.aws.target_groups import (
    KEY_VALUES,
    PREFIX,
    is_balancer_active,
    limited_to,
    put_changes,
    settings_of,
)
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    REQUIRED_STRING,
    UNSUPPORTED,
    Property,
    ResourceContext,
    ResourceType,
    not_implemented,
    optional_strings,
)
from ringstack.services.orchestration.resources.network import BASE as NETWORKS
from ringstack.services.orchestration.resources.network import LIST
from ringstack.services.orchestration.template.resolver import has_unknown

BALANCERS, LISTENERS, POLICIES = (
    f"{octavia.BASE}/{n}" for n in ("loadbalancers", "listeners", "l7policies")
)
PRIORITY_MAX = 50_000
SETTINGS = {
    "access_logs.s3.enabled": limited_to("false False", "true True"),
    "deletion_protection.enabled": Property("boolean"),
    "idle_timeout.timeout_seconds": Property("integer", minimum=1, maximum=4000),
    # There is one zone, so both values behave alike.
    "load_balancing.cross_zone.enabled": Property("boolean"),
}
PARENT_ARN = Property(required=True, change=REPLACE)
VALUES = {"Values": Property("list", required=True)}
CERTIFICATE = {"CertificateArn": REQUIRED_STRING}
WEIGHTED_GROUP = {"TargetGroupArn": REQUIRED_STRING, "Weight": Property("integer")}
ACTIONS = Property(
    "list",
    required=True,
    change=IN_PLACE,
    parts={
        "Type": limited_to(
            "forward redirect fixed-response",
            "authenticate-oidc authenticate-cognito",
            required=True,
        ),
        "Order": Property("integer"),
        "TargetGroupArn": Property(),
        "ForwardConfig": Property(
            "map",
            parts={"TargetGroups": Property("list", required=True, parts=WEIGHTED_GROUP)}
            | not_implemented("TargetGroupStickinessConfig"),
        ),
        "RedirectConfig": Property(
            "map",
            parts={"StatusCode": octavia.choice("HTTP_301 HTTP_302")}
            | optional_strings("Host", "Path", "Port", "Protocol", "Query"),
        ),
        "FixedResponseConfig": Property(
            "map",
            parts={"StatusCode": REQUIRED_STRING} | not_implemented("ContentType", "MessageBody"),
        ),
        **not_implemented("AuthenticateCognitoConfig", "AuthenticateOidcConfig"),
    },
)
CONDITION = {
    "Field": limited_to(
        " ".join(CONDITION_FIELDS), "http-request-method query-string source-ip", required=True
    ),
    "Values": Property("list"),
    "HostHeaderConfig": Property("map", parts=VALUES),
    "PathPatternConfig": Property("map", parts=VALUES),
    "HttpHeaderConfig": Property("map", parts={**VALUES, "HttpHeaderName": REQUIRED_STRING}),
    **not_implemented("HttpRequestMethodConfig", "QueryStringConfig", "SourceIpConfig"),
}


def _id_in(arn: str) -> str:
    """Return the Octavia ID at the end of an ARN. Raises NotFound if there is none."""
    if not ids.UUID.fullmatch(object_id := arn.rpartition("/")[2]):
        raise NotFound("NotFound", f"there is no load balancer or listener {arn[:255]}")
    return object_id


async def _listener(context: ResourceContext, arn: str) -> JsonObject:
    return dict(await context.get(f"{LISTENERS}/{_id_in(arn)}", "listener"))


def _idle_timeouts(balancer_properties: Mapping[str, Any]) -> dict[str, int]:
    settings = settings_of(balancer_properties["LoadBalancerAttributes"], SETTINGS)
    default_s = 350 if balancer_properties["Type"] == "network" else 60
    timeout_ms = 1000 * (settings["idle_timeout.timeout_seconds"] or default_s)
    return dict.fromkeys(("timeout_client_data", "timeout_member_data"), timeout_ms)


class BalancerPart(ResourceType):
    """Base class for types that are backed by an Octavia object."""

    path: ClassVar[str]

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Verify that the object exists. Raises NotFound."""
        await context.request("GET", f"{self.path}/{_id_in(context.id)}")
        return {}

    async def start_action(self, context: ResourceContext, action: str) -> None:
        if action == CHECK:
            await self.live_properties(context)

    async def is_deleted(self, context: ResourceContext) -> bool:
        try:
            await self.live_properties(context)
        except NotFound:
            return True
        return False


class LoadBalancer(BalancerPart):
    """AWS::ElasticLoadBalancingV2::LoadBalancer: an application or network load balancer."""

    path = BALANCERS
    properties: ClassVar = {
        "Name": octavia.FIXED_TEXT,
        "Type": limited_to("application network", "gateway", REPLACE, default="application"),
        "Scheme": limited_to("internet-facing internal", "", REPLACE, default="internet-facing"),
        "IpAddressType": limited_to("ipv4", "dualstack", UNSUPPORTED, default="ipv4"),
        "Subnets": Property("list", required=True, change=IN_PLACE),
        "SecurityGroups": LIST,
        "LoadBalancerAttributes": KEY_VALUES,
        "Tags": TAGS,
        **not_implemented("SubnetMappings"),
    }
    attributes: ClassVar = dict.fromkeys(
        (
            "DNSName",
            "LoadBalancerArn",
            "LoadBalancerFullName",
            "LoadBalancerName",
            "SecurityGroups",
        ),
        "",
    )

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        validated = super().validate_properties(values, location)
        name = "LoadBalancerAttributes"
        settings_of(validated[name], SETTINGS, f"{location}.{name}")
        return validated

    async def _subnet_ids(self, context: ResourceContext) -> list[str]:
        subnets = context.properties["Subnets"]
        if not subnets:
            raise Refused("ValidationError", "At least one subnet must be specified")
        return [await ids.resolve(context.cloud, ids.SUBNET, str(subnet)) for subnet in subnets]

    async def _fields(self, context: ResourceContext) -> JsonObject:
        """Return the updatable fields. Only a network load balancer may have no security group."""
        values = context.properties
        names = values["SecurityGroups"] or ([] if values["Type"] == "network" else ["default"])
        network_id = (await self._first_subnet(context))["network_id"]
        groups = (
            await security_groups.resolve_all(context.cloud, names, network_id) if names else []
        )
        return {"vip_sg_ids": groups, "tags": name_and_tags(values)["tags"]}

    async def _first_subnet(self, context: ResourceContext) -> JsonObject:
        return await fetch(context, ids.SUBNET, (await self._subnet_ids(context))[0])

    async def create(self, context: ResourceContext) -> str:
        """Create the load balancer in its first subnet, with a floating IP if it is public."""
        fields = await self._fields(context) | {
            "name": target_groups.short_name(context),
            "description": context.properties["Type"],
            "vip_subnet_id": (await self._subnet_ids(context))[0],
        }
        balancer = (await octavia.call(context, "POST", BALANCERS, {"loadbalancer": fields}))[
            "loadbalancer"
        ]
        if context.properties["Scheme"] != "internal":
            subnet = await self._first_subnet(context)
            await route_tables.check_public(context.cloud, subnet["network_id"], subnet["id"])
            body = {
                "floating_network_id": await external_network(context.cloud),
                "port_id": balancer["vip_port_id"],
            }
            path = f"{NETWORKS}/floatingips"
            context.data["floating_ip"] = await context.create(path, "floatingip", body)
        return target_groups.balancer_arn(context, balancer)

    async def _show(self, context: ResourceContext) -> JsonObject:
        return dict(await context.get(f"{BALANCERS}/{_id_in(context.id)}", "loadbalancer"))

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the security groups and tags. Raises Refused if the VIP's subnet is dropped."""
        balancer = await self._show(context)
        if "Subnets" in changed and balancer["vip_subnet_id"] not in await self._subnet_ids(
            context
        ):
            text = f"Subnets must include {balancer['vip_subnet_id']}, which has the address"
            raise Refused("NotSupported", text)
        await put_changes(context, BALANCERS, "loadbalancer", balancer, await self._fields(context))

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Apply the idle timeout to the listeners, and return True once nothing is pending."""
        timeouts = _idle_timeouts(context.properties)
        for entry in (await self._show(context))["listeners"]:
            listener = await _listener(context, entry["id"])
            await put_changes(context, LISTENERS, "listener", listener, timeouts)
        return octavia.is_active(await self._show(context))

    async def remove(self, context: ResourceContext) -> None:
        """Delete the load balancer and its floating IP, unless it has deletion protection."""
        settings = settings_of(context.properties["LoadBalancerAttributes"], SETTINGS)
        if settings["deletion_protection.enabled"]:
            text = f"Load balancer '{context.id}' cannot be deleted because deletion protection"
            raise Refused("OperationNotPermitted", f"{text} is enabled")
        if floating_ip := context.data.get("floating_ip"):
            with contextlib.suppress(NotFound):
                await context.request("DELETE", f"{NETWORKS}/floatingips/{floating_ip}")
        with contextlib.suppress(NotFound):  # An error would roll back the deletion above.
            await octavia.call(context, "DELETE", f"{BALANCERS}/{_id_in(context.id)}?cascade=true")

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        balancer = await self._show(context)
        address = balancer["vip_address"]
        if floating_ip := context.data.get("floating_ip"):
            path = f"{NETWORKS}/floatingips/{floating_ip}"
            address = (await context.get(path, "floatingip"))["floating_ip_address"]
        return {
            "DNSName": address,
            "LoadBalancerArn": context.id,
            "LoadBalancerFullName": context.id.partition(":loadbalancer/")[2],
            "LoadBalancerName": balancer["name"],
            "SecurityGroups": balancer["vip_sg_ids"],
        }


async def _policies_of(context: ResourceContext, listener_arn: str) -> list[JsonObject]:
    return await context.cloud.list(f"{POLICIES}?listener_id={_id_in(listener_arn)}", "l7policies")


async def _sync_policy(
    context: ResourceContext, listener_arn: str, priority: int, fields: JsonObject
) -> None:
    """Replace the resource's L7 policy with one that has `fields`, or with none if they are empty.

    The policy's name is the resource's ARN, and its description is the priority and a digest of the
    fields. The new policy is created before the old one is deleted, so that no request misses both.
    """
    digest = hashlib.sha256(json.dumps(fields, sort_keys=True).encode()).hexdigest()[:16]
    description = f"{priority} {digest}"
    async with context.service.database.shared_transaction():
        policies = await _policies_of(context, listener_arn)
        current = [policy for policy in policies if policy["name"] == context.id]
        if fields and all(policy["description"] != description for policy in current):
            if any(_priority(policy) == priority for policy in policies if policy not in current):
                raise Refused("PriorityInUse", f"Priority '{priority}' is currently in use")
            position = 1 + sum(_priority(policy) < priority for policy in policies)
            body = {"name": context.id, "description": description, "position": position}
            body |= {**fields, "listener_id": _id_in(listener_arn)}
            await octavia.call(context, "POST", POLICIES, {"l7policy": body})
    for policy in current:
        if policy["description"] != description:
            await octavia.call(context, "DELETE", f"{POLICIES}/{policy['id']}")


def _priority(policy: JsonObject) -> int:
    """Return a policy's rule priority, or 0 if no stack created the policy."""
    number = (policy["description"] or "").partition(" ")[0]
    return int(number) if policy["name"].startswith("arn:") and number.isdecimal() else 0


class Listener(BalancerPart):
    """AWS::ElasticLoadBalancingV2::Listener: a port of a load balancer and its default action."""

    path = LISTENERS
    properties: ClassVar = {
        "LoadBalancerArn": PARENT_ARN,
        "Port": octavia.PORT,
        "Protocol": limited_to("HTTP HTTPS TCP", "TLS UDP TCP_UDP GENEVE", REPLACE, required=True),
        "DefaultActions": ACTIONS,
        "Certificates": Property("list", default=[], change=IN_PLACE, parts=CERTIFICATE),
        **not_implemented("AlpnPolicy", "ListenerAttributes", "MutualAuthentication", "SslPolicy"),
    }
    attributes: ClassVar = {"ListenerArn": ""}

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        validated = super().validate_properties(values, location)
        if not has_unknown(validated["DefaultActions"]):
            l7_action(validated["DefaultActions"], None, is_default=True)
        return validated

    def _certificate(self, values: Mapping[str, Any]) -> JsonObject:
        references = [entry["CertificateArn"] for entry in values["Certificates"]]
        if len(references) != int(values["Protocol"] == "HTTPS"):
            text = "Certificates must have one entry for HTTPS, and none for other protocols"
            raise Refused("ValidationError", text)
        return {"default_tls_container_ref": references[0]} if references else {}

    async def create(self, context: ResourceContext) -> str:
        """Create the listener without its default action, which `check_create_complete` adds."""
        values, arn = context.properties, context.properties["LoadBalancerArn"]
        balancer = (await find_stack_resource(context, arn, f"{PREFIX}LoadBalancer"))["properties"]
        protocol = values["Protocol"]
        if (protocol == "TCP") != (balancer["Type"] == "network"):
            text = f"a load balancer of type {balancer['Type']} has no {protocol} listeners"
            raise Refused("UnsupportedProtocol", text)
        fields = self._certificate(values) | _idle_timeouts(balancer)
        fields |= {"loadbalancer_id": _id_in(arn), "name": context.generated_name()}
        fields["protocol"] = "TERMINATED_HTTPS" if protocol == "HTTPS" else protocol
        fields["protocol_port"] = values["Port"]
        if protocol != "TCP":
            headers = ("X-Forwarded-For", "X-Forwarded-Port", "X-Forwarded-Proto")
            fields["insert_headers"] = dict.fromkeys(headers, "true")
        listener = (await octavia.call(context, "POST", LISTENERS, {"listener": fields}))[
            "listener"
        ]
        return f"{arn.replace(':loadbalancer/', ':listener/')}/{listener['id']}"

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Apply the default action, as the default pool or as the last L7 policy."""
        listener = await _listener(context, context.id)
        balancer_id = listener["loadbalancers"][0]["id"]
        action = l7_action(context.properties["DefaultActions"], listener, is_default=True)
        fields = self._certificate(context.properties) | {"default_pool_id": None}
        if arn := action.pop("target_group", None):
            fields["default_pool_id"] = await target_groups.pool_for(context, arn, balancer_id)
        policy = action and {**action, "rules": [MATCH_ALL]}
        if policy:  # Before the default pool is removed, so that no request gets a 503.
            await _sync_policy(context, context.id, PRIORITY_MAX + 1, policy)
        await put_changes(context, LISTENERS, "listener", listener, fields)
        await _sync_policy(context, context.id, PRIORITY_MAX + 1, policy)
        return await is_balancer_active(context, balancer_id)

    async def remove(self, context: ResourceContext) -> None:
        await octavia.call(context, "DELETE", f"{LISTENERS}/{_id_in(context.id)}")

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return {"ListenerArn": context.id}


class ListenerRule(BalancerPart):
    """AWS::ElasticLoadBalancingV2::ListenerRule: an action for the requests that match."""

    properties: ClassVar = {
        "ListenerArn": PARENT_ARN,
        "Priority": Property(
            "integer", required=True, minimum=1, maximum=PRIORITY_MAX, change=IN_PLACE
        ),
        "Actions": ACTIONS,
        "Conditions": Property("list", required=True, change=IN_PLACE, parts=CONDITION),
    }
    attributes: ClassVar = {"IsDefault": "", "RuleArn": ""}

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        validated = super().validate_properties(values, location)
        if not has_unknown(validated["Actions"]):
            l7_action(validated["Actions"], None, is_default=False)
        if not has_unknown(validated["Conditions"]):
            l7_rules(validated["Conditions"])
        return validated

    async def create(self, context: ResourceContext) -> str:
        """Return the rule's ARN. `check_create_complete` creates its L7 policy."""
        arn: str = context.properties["ListenerArn"]
        await find_stack_resource(context, arn, f"{PREFIX}Listener")
        suffix = context.row["id"].replace("-", "")[:16]
        return f"{arn.replace(':listener/', ':listener-rule/')}/{suffix}"

    async def check_create_complete(self, context: ResourceContext) -> bool:
        values = context.properties
        listener = await _listener(context, values["ListenerArn"])
        balancer_id = listener["loadbalancers"][0]["id"]
        fields = l7_action(values["Actions"], listener, is_default=False)
        if arn := fields.get("target_group"):
            pool_id = await target_groups.pool_for(context, arn, balancer_id)
            fields = {"action": "REDIRECT_TO_POOL", "redirect_pool_id": pool_id}
        fields["rules"] = l7_rules(values["Conditions"])
        await _sync_policy(context, values["ListenerArn"], values["Priority"], fields)
        return await is_balancer_active(context, balancer_id)

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Verify that the rule has an L7 policy. Raises NotFound."""
        policies = await _policies_of(context, context.properties["ListenerArn"])
        if all(policy["name"] != context.id for policy in policies):
            raise NotFound("RuleNotFound", "the L7 policy of the rule does not exist")
        return {}

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Delete the rule's L7 policies, and return True once they are gone."""
        with contextlib.suppress(NotFound):
            await _sync_policy(context, context.properties["ListenerArn"], 0, {})
        return await super().is_deleted(context)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return {"IsDefault": False, "RuleArn": context.id}


class ListenerCertificate(ResourceType):
    """AWS::ElasticLoadBalancingV2::ListenerCertificate: certificates that SNI selects."""

    is_association = True
    properties: ClassVar = {
        "ListenerArn": PARENT_ARN,
        "Certificates": Property("list", required=True, change=IN_PLACE, parts=CERTIFICATE),
    }

    async def _exchange(self, context: ResourceContext, removed: Any, added: Any) -> None:
        listener = await _listener(context, context.properties["ListenerArn"])
        references = set(listener["sni_container_refs"] or ())
        references -= {entry["CertificateArn"] for entry in removed}
        for row in await peers(context):
            if row["properties"]["ListenerArn"] == context.properties["ListenerArn"]:
                added = [*added, *row["properties"]["Certificates"]]
        references |= {entry["CertificateArn"] for entry in added}
        fields = {"sni_container_refs": sorted(references)}
        await put_changes(context, LISTENERS, "listener", listener, fields)

    async def create(self, context: ResourceContext) -> str:
        await self._exchange(context, (), context.properties["Certificates"])
        return context.generated_name()

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        del changed
        previous = context.row["properties"]["Certificates"]
        await self._exchange(context, previous, context.properties["Certificates"])

    async def check_create_complete(self, context: ResourceContext) -> bool:
        return octavia.is_active(await _listener(context, context.properties["ListenerArn"]))

    async def remove(self, context: ResourceContext) -> None:
        await self._exchange(context, context.properties["Certificates"], ())


RESOURCE_TYPES: dict[str, ResourceType] = {
    f"{PREFIX}{type_class.__name__}": type_class()
    for type_class in (
        LoadBalancer,
        Listener,
        ListenerRule,
        ListenerCertificate,
        target_groups.TargetGroup,
    )
}
