"""`OS::Aodh::*`: alarms, whose actions are mostly the addresses of the same stack's scaling policies."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from stackd.db.stacks import RESUME, SUSPEND
from stackd.fault import TemplateFault
from stackd.resources.base import IN_PLACE, Property, ResourceContext, ResourceType, not_built
from stackd.resources.rest_resource import ApiKind, told

COMPARISONS = ("le", "ge", "eq", "lt", "gt", "ne")
URLS = Property("list", change=IN_PLACE, description="addresses that are told of the state")
COMMON = {
    "alarm_actions": URLS,
    "ok_actions": URLS,
    "insufficient_data_actions": URLS,
    "repeat_actions": Property("boolean", default=True, change=IN_PLACE),
    "description": Property(change=IN_PLACE),
    "enabled": Property("boolean", default=True, change=IN_PLACE),
    "time_constraints": Property("list", default=[], change=IN_PLACE),
    "severity": Property(default="low", change=IN_PLACE, allowed=("low", "moderate", "critical")),
    **not_built("alarm_queues", "ok_queues", "insufficient_data_queues"),
}
COMPARED = {
    "comparison_operator": Property(change=IN_PLACE, allowed=COMPARISONS),
    "threshold": Property("number", required=True, change=IN_PLACE),
}
MEASURED = {
    **COMPARED,
    "evaluation_periods": Property("integer", change=IN_PLACE),
    "granularity": Property("integer", change=IN_PLACE),
    "aggregation_method": Property(change=IN_PLACE),
}
NEEDED = Property(required=True, change=IN_PLACE)


class Alarm(ApiKind):
    """What stands in `rule` is said in the alarm's rule."""

    path = "/alarming/v2/alarms"
    singular = "alarm"
    kind: ClassVar[str]
    rule: ClassVar[Mapping[str, Property]]
    attributes: ClassVar = told("state", "state_reason", "show")

    def ruled(self, given: Mapping[str, Any]) -> Any:
        """The rule for these properties."""
        return {name: given[name] for name in self.rule if given.get(name) is not None}

    async def body(self, task: ResourceContext, properties: Mapping[str, Any]) -> dict[str, Any]:
        """All of the alarm."""
        found = {name: properties[name] for name in COMMON if properties.get(name) is not None}
        rule = self.ruled(properties)
        return {**found, "name": task.own_name(), "type": self.kind, f"{self.kind}_rule": rule}

    async def create(self, task: ResourceContext) -> str:
        """Post it."""
        made = await self.ask(task, "POST", self.path, await self.body(task, task.properties))
        return str(made["alarm_id"])

    async def seen(self, task: ResourceContext) -> dict[str, Any]:
        """As its service shows it. Raises NotFound."""
        found: dict[str, Any] = await self.ask(task, "GET", f"{self.path}/{task.id}")
        return found

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """What its template has set."""
        seen = await self.seen(task)
        now = {**seen[f"{self.kind}_rule"], **seen}
        given = task.properties
        return {name: now[name] for name in self.properties if given.get(name) is not None}

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Put it anew, in the state in which it is."""
        del changed
        await self._put(task, await self.body(task, task.properties))

    async def _put(self, task: ResourceContext, body: Mapping[str, Any]) -> None:
        state = (await self.seen(task))["state"]
        await self.ask(task, "PUT", f"{self.path}/{task.id}", {**body, "state": state})

    async def act(self, task: ResourceContext, action: str) -> None:
        """A suspended stack has alarms that rest."""
        await super().act(task, action)
        if action in {SUSPEND, RESUME}:
            body = await self.body(task, task.properties)
            is_on = action == RESUME and task.properties["enabled"]
            await self._put(task, {**body, "enabled": is_on})


class Composite(Alarm):
    """OS::Aodh::CompositeAlarm, whose rule is `{"operator": "and" or "or", "rules": […]}`."""

    kind = "composite"
    rule: ClassVar = {"composite_rule": Property("map", required=True, change=IN_PLACE)}
    properties: ClassVar = {**rule, **COMMON}

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """With both parts."""
        found = super().checked(given, place)
        rule = found["composite_rule"]
        if isinstance(rule, dict) and rule.keys() != {"operator", "rules"}:
            raise TemplateFault("it takes an operator and rules", f"{place}.composite_rule")
        return found

    def ruled(self, given: Mapping[str, Any]) -> Any:
        """As Aodh has it."""
        rule = given["composite_rule"]
        return {str(rule["operator"]): rule["rules"]}

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """The rule in the template's form."""
        seen = await self.seen(task)
        operator, rules = next(iter(seen["composite_rule"].items()))
        now = {**seen, "composite_rule": {"operator": operator, "rules": rules}}
        given = task.properties
        return {name: now[name] for name in self.properties if given.get(name) is not None}


class EventAlarm(Alarm):
    """OS::Aodh::EventAlarm."""

    kind = "event"
    rule: ClassVar = {
        "event_type": Property(default="*", change=IN_PLACE),
        "query": Property("list", change=IN_PLACE),
    }
    properties: ClassVar = {**rule, **COMMON}


class PrometheusAlarm(Alarm):
    """OS::Aodh::PrometheusAlarm."""

    kind = "prometheus"
    rule: ClassVar = {"query": NEEDED, **COMPARED}
    properties: ClassVar = {**rule, **COMMON}


class ResourceAlarm(Alarm):
    """OS::Aodh::GnocchiResourcesAlarm."""

    kind = "gnocchi_resources_threshold"
    rule: ClassVar = {"metric": NEEDED, "resource_id": NEEDED, "resource_type": NEEDED, **MEASURED}
    properties: ClassVar = {**rule, **COMMON}


class MetricsAlarm(Alarm):
    """OS::Aodh::GnocchiAggregationByMetricsAlarm."""

    kind = "gnocchi_aggregation_by_metrics_threshold"
    rule: ClassVar = {"metrics": Property("list", required=True, change=IN_PLACE), **MEASURED}
    properties: ClassVar = {**rule, **COMMON}


class ResourcesAlarm(Alarm):
    """OS::Aodh::GnocchiAggregationByResourcesAlarm."""

    kind = "gnocchi_aggregation_by_resources_threshold"
    rule: ClassVar = {"metric": NEEDED, "query": NEEDED, "resource_type": NEEDED, **MEASURED}
    properties: ClassVar = {**rule, **COMMON}


KINDS: dict[str, ResourceType] = {
    "OS::Aodh::CompositeAlarm": Composite(),
    "OS::Aodh::EventAlarm": EventAlarm(),
    "OS::Aodh::GnocchiAggregationByMetricsAlarm": MetricsAlarm(),
    "OS::Aodh::GnocchiAggregationByResourcesAlarm": ResourcesAlarm(),
    "OS::Aodh::GnocchiResourcesAlarm": ResourceAlarm(),
    "OS::Aodh::PrometheusAlarm": PrometheusAlarm(),
    "OS::Ceilometer::GnocchiAggregationByMetricsAlarm": MetricsAlarm(),  # their older names
    "OS::Ceilometer::GnocchiAggregationByResourcesAlarm": ResourcesAlarm(),
    "OS::Ceilometer::GnocchiResourcesAlarm": ResourceAlarm(),
}
