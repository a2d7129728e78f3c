"""Translation of Elastic Load Balancing actions and conditions to Octavia's L7 policies. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from core.json_types import JsonObject
from ringstack.services.orchestration.fault import TemplateFault

URL_PARTS = {"Host": "#{host}", "Path": "/#{path}", "Query": "#{query}"}
# Condition field -> (its configuration property, L7 rule type, regular expression around values).
CONDITION_FIELDS = {
    "host-header": ("HostHeaderConfig", "HOST_NAME", "(?i)^({})(:[0-9]+)?$"),
    "http-header": ("HttpHeaderConfig", "HEADER", "(?i)^({})$"),
    "path-pattern": ("PathPatternConfig", "PATH", "^({})$"),
}
MATCH_ALL = {"type": "PATH", "compare_type": "REGEX", "value": ".*"}


def _not_supported(text: str) -> TemplateFault:
    return TemplateFault(f"{text} is not supported", "Actions", kind="NotSupported")


def l7_rules(conditions: Sequence[Mapping[str, Any]]) -> list[JsonObject]:
    """Return one L7 rule per condition. In a value, `*` and `?` are wildcards.

    Raises:
        TemplateFault: There is no condition, or a condition has no value.
    """
    rules = []
    for condition in conditions:
        config_name, rule_type, pattern = CONDITION_FIELDS[condition["Field"]]
        config = condition.get(config_name) or {}
        sources = [name for name in condition if name != "Field" and condition[name]]
        values = config.get("Values") or condition.get("Values")
        if not values or len(sources) > 1 or (rule_type == "HEADER" and not config):
            raise TemplateFault(f"{condition['Field']} needs exactly {config_name}", "Conditions")
        escaped = "|".join(re.escape(str(value)) for value in values)
        wildcards = {"\\*": ".*", "\\?": "."}
        regex = "".join(wildcards.get(token, token) for token in re.findall(r"\\?.", escaped))
        rule = {"type": rule_type, "compare_type": "REGEX", "value": pattern.format(regex)}
        rules.append(rule | ({"key": config["HttpHeaderName"]} if rule_type == "HEADER" else {}))
    if not rules:
        raise TemplateFault("a rule needs at least one condition", "Conditions")
    return rules


def l7_action(
    actions: Sequence[Mapping[str, Any]], listener: Mapping[str, Any] | None, *, is_default: bool
) -> JsonObject:
    """Return the L7 policy fields for a list of actions.

    A forward action gives `{"target_group": ARN}`, which the caller resolves to a pool. The default
    response 503 gives {}, because a listener without a pool responds with that status.

    Args:
        actions: The `Actions` of a rule or the `DefaultActions` of a listener.
        listener: The Octavia listener, or None if the actions are only being validated.
        is_default: Whether these are the listener's default actions.

    Raises:
        TemplateFault: Octavia cannot express the actions.
    """
    if len(actions) != 1:
        raise TemplateFault("exactly one action is required", "Actions")
    action = actions[0]
    if action["Type"] == "forward":
        groups = [action, *(action.get("ForwardConfig") or {}).get("TargetGroups", ())]
        arns = {group.get("TargetGroupArn") for group in groups} - {None}
        if len(arns) != 1 or any(group.get("Weight") == 0 for group in groups):
            raise _not_supported("forwarding to other than exactly one target group")
        return {"target_group": arns.pop()}
    name = "RedirectConfig" if action["Type"] == "redirect" else "FixedResponseConfig"
    if not (config := action.get(name)):
        raise TemplateFault(f"Property {name} not assigned", "Actions")
    if action["Type"] == "redirect":
        return _redirect(config, listener or {"protocol": "HTTP", "protocol_port": 80})
    if config["StatusCode"] == "403":
        return {"action": "REJECT"}
    if config["StatusCode"] == "503" and is_default:
        return {}
    raise _not_supported(f"a fixed response with StatusCode {config['StatusCode'][:8]}")


def _redirect(config: Mapping[str, Any], listener: Mapping[str, Any]) -> JsonObject:
    scheme = "http" if listener["protocol"] == "HTTP" else "https"
    scheme = (config.get("Protocol") or scheme).lower().replace("#{protocol}", scheme)
    port = (config.get("Port") or "#{port}").replace("#{port}", str(listener["protocol_port"]))
    host, path, query = (
        default if config.get(name) is None else config[name] for name, default in URL_PARTS.items()
    )
    url = f"{scheme}://{host}"
    if (scheme, port) not in {("http", "80"), ("https", "443")}:
        url += f":{port}"
    if path.endswith(URL_PARTS["Path"]) and query == URL_PARTS["Query"]:
        url += path.removesuffix(URL_PARTS["Path"])
        fields: JsonObject = {"action": "REDIRECT_PREFIX", "redirect_prefix": url}
    else:
        url += f"{path}?{query}" if query else path
        fields = {"action": "REDIRECT_TO_URL", "redirect_url": url}
    if placeholder := re.search(r"#\{\w+\}", url):
        raise _not_supported(f"{placeholder[0]} in this position of RedirectConfig")
    return fields | {"redirect_http_code": int(config["StatusCode"].removeprefix("HTTP_"))}
