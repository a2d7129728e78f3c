"""`OS::Aodh::*` alarm types. Their actions are usually scaling policy URLs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar
from urllib.parse import urlencode

from ringstack.services.orchestration.db.stacks import RESUME, SUSPEND
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources import rest_resource
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    Property,
    ResourceContext,
    ResourceType,
)

COMPARISONS = ("le", "ge", "eq", "lt", "gt", "ne")
URLS = Property("list", change=IN_PLACE, description="URLs that are notified of the alarm state")
QUEUES = Property("list", change=IN_PLACE, description="Zaqar queues that are notified")
# Each list of queues extends a list of actions.
QUEUE_PROPERTIES = {
    f"{state}_queues": f"{state}_actions" for state in ("alarm", "ok", "insufficient_data")
}
COMMON_PROPERTIES = {
    "alarm_actions": URLS,
    "ok_actions": URLS,
    "insufficient_data_actions": URLS,
    "repeat_actions": Property("boolean", default=True, change=IN_PLACE),
    "description": Property(change=IN_PLACE),
    "enabled": Property("boolean", default=True, change=IN_PLACE),
    "time_constraints": Property("list", default=[], change=IN_PLACE),
    "severity": Property(default="low", change=IN_PLACE, allowed=("low", "moderate", "critical")),
    **dict.fromkeys(QUEUE_PROPERTIES, QUEUES),
}
COMPARISON_PROPERTIES = {
    "comparison_operator": Property(change=IN_PLACE, allowed=COMPARISONS),
    "threshold": Property("number", required=True, change=IN_PLACE),
}
METRIC_PROPERTIES = {
    **COMPARISON_PROPERTIES,
    "evaluation_periods": Property("integer", change=IN_PLACE),
    "granularity": Property("integer", change=IN_PLACE),
    "aggregation_method": Property(change=IN_PLACE),
}
REQUIRED = Property(required=True, change=IN_PLACE)


def _queue_action(queue: str) -> str:
    return f"trust+zaqar://?{urlencode({'queue_name': queue})}"


class Alarm(rest_resource.RestResource):
    """Base class for Aodh alarms. The properties in `rule` form the alarm's rule."""

    path = "/alarming/v2/alarms"
    singular = "alarm"
    alarm_type: ClassVar[str]
    rule: ClassVar[Mapping[str, Property]]
    attributes: ClassVar = rest_resource.service_attributes("state", "state_reason", "show")

    def build_rule(self, values: Mapping[str, Any]) -> Any:
        """Build the alarm's rule from its properties."""
        return {name: values[name] for name in self.rule if values.get(name) is not None}

    async def request_body(
        self, context: ResourceContext, properties: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Build the complete request body for the alarm."""
        common = {
            name: properties[name] for name in COMMON_PROPERTIES if properties.get(name) is not None
        }
        for name, actions in QUEUE_PROPERTIES.items():
            if queues := common.pop(name, None):
                common[actions] = [*common.get(actions, ()), *map(_queue_action, queues)]
        rule = self.build_rule(properties)
        return {
            **common,
            "name": context.generated_name(),
            "type": self.alarm_type,
            f"{self.alarm_type}_rule": rule,
        }

    async def create(self, context: ResourceContext) -> str:
        alarm = await self.request(
            context, "POST", self.path, await self.request_body(context, context.properties)
        )
        return str(alarm["alarm_id"])

    async def show(self, context: ResourceContext) -> dict[str, Any]:
        """Fetch the alarm from Aodh. Raises NotFound."""
        alarm: dict[str, Any] = await self.request(context, "GET", f"{self.path}/{context.id}")
        return alarm

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Return the current values of the properties that the template sets."""
        live = self._as_properties(await self.show(context))
        for name, actions in QUEUE_PROPERTIES.items():
            queues = {_queue_action(queue): queue for queue in context.properties.get(name) or ()}
            live[name] = [queues[url] for url in live[actions] if url in queues]
            live[actions] = [url for url in live[actions] if url not in queues]
        return {
            name: live[name] for name in self.properties if context.properties.get(name) is not None
        }

    def _as_properties(self, alarm: Mapping[str, Any]) -> dict[str, Any]:
        return {**alarm[f"{self.alarm_type}_rule"], **alarm}

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Replace the alarm's definition, preserving its state."""
        del changed
        await self._put(context, await self.request_body(context, context.properties))

    async def _put(self, context: ResourceContext, body: Mapping[str, Any]) -> None:
        state = (await self.show(context))["state"]
        await self.request(context, "PUT", f"{self.path}/{context.id}", {**body, "state": state})

    async def start_action(self, context: ResourceContext, action: str) -> None:
        """Disable the alarm on suspend and restore its `enabled` setting on resume."""
        await super().start_action(context, action)
        if action in {SUSPEND, RESUME}:
            body = await self.request_body(context, context.properties)
            is_enabled = action == RESUME and context.properties["enabled"]
            await self._put(context, {**body, "enabled": is_enabled})


class Composite(Alarm):
    """OS::Aodh::CompositeAlarm: an alarm that combines several rules.

    Its rule is `{"operator": "and" or "or", "rules": […]}`.
    """

    alarm_type = "composite"
    rule: ClassVar = {"composite_rule": Property("map", required=True, change=IN_PLACE)}
    properties: ClassVar = {**rule, **COMMON_PROPERTIES}

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, requiring both `operator` and `rules`."""
        validated = super().validate_properties(values, location)
        rule = validated["composite_rule"]
        if isinstance(rule, dict) and rule.keys() != {"operator", "rules"}:
            raise TemplateFault(
                "expected the keys operator and rules", f"{location}.composite_rule"
            )
        return validated

    def build_rule(self, values: Mapping[str, Any]) -> Any:
        """Convert the composite rule to Aodh's format."""
        rule = values["composite_rule"]
        return {str(rule["operator"]): rule["rules"]}

    def _as_properties(self, alarm: Mapping[str, Any]) -> dict[str, Any]:
        """Return the alarm's fields, with the rule in the template's format."""
        operator, rules = next(iter(alarm["composite_rule"].items()))
        return {**alarm, "composite_rule": {"operator": operator, "rules": rules}}


class EventAlarm(Alarm):
    """OS::Aodh::EventAlarm: an alarm triggered by matching events."""

    alarm_type = "event"
    rule: ClassVar = {
        "event_type": Property(default="*", change=IN_PLACE),
        "query": Property("list", change=IN_PLACE),
    }
    properties: ClassVar = {**rule, **COMMON_PROPERTIES}


class PrometheusAlarm(Alarm):
    """OS::Aodh::PrometheusAlarm: a threshold alarm on a Prometheus query."""

    alarm_type = "prometheus"
    rule: ClassVar = {"query": REQUIRED, **COMPARISON_PROPERTIES}
    properties: ClassVar = {**rule, **COMMON_PROPERTIES}


class ResourceAlarm(Alarm):
    """OS::Aodh::GnocchiResourcesAlarm: a threshold alarm on one resource's metric."""

    alarm_type = "gnocchi_resources_threshold"
    rule: ClassVar = {
        "metric": REQUIRED,
        "resource_id": REQUIRED,
        "resource_type": REQUIRED,
        **METRIC_PROPERTIES,
    }
    properties: ClassVar = {**rule, **COMMON_PROPERTIES}


class MetricsAlarm(Alarm):
    """OS::Aodh::GnocchiAggregationByMetricsAlarm: an alarm on aggregated metrics."""

    alarm_type = "gnocchi_aggregation_by_metrics_threshold"
    rule: ClassVar = {
        "metrics": Property("list", required=True, change=IN_PLACE),
        **METRIC_PROPERTIES,
    }
    properties: ClassVar = {**rule, **COMMON_PROPERTIES}


class ResourcesAlarm(Alarm):
    """OS::Aodh::GnocchiAggregationByResourcesAlarm: an alarm across resources."""

    alarm_type = "gnocchi_aggregation_by_resources_threshold"
    rule: ClassVar = {
        "metric": REQUIRED,
        "query": REQUIRED,
        "resource_type": REQUIRED,
        **METRIC_PROPERTIES,
    }
    properties: ClassVar = {**rule, **COMMON_PROPERTIES}


RESOURCE_TYPES: dict[str, ResourceType] = {
    "OS::Aodh::CompositeAlarm": Composite(),
    "OS::Aodh::EventAlarm": EventAlarm(),
    "OS::Aodh::GnocchiAggregationByMetricsAlarm": MetricsAlarm(),
    "OS::Aodh::GnocchiAggregationByResourcesAlarm": ResourcesAlarm(),
    "OS::Aodh::GnocchiResourcesAlarm": ResourceAlarm(),
    "OS::Aodh::PrometheusAlarm": PrometheusAlarm(),
    "OS::Ceilometer::GnocchiAggregationByMetricsAlarm": MetricsAlarm(),  # Legacy type names.
    "OS::Ceilometer::GnocchiAggregationByResourcesAlarm": ResourcesAlarm(),
    "OS::Ceilometer::GnocchiResourcesAlarm": ResourceAlarm(),
}
