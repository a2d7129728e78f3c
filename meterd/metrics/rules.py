"""The policy rules of the Metric API with their documented defaults, by Gnocchi's names.

What a caller owns is what was made from his project, and what is told of resources of his project. Two defaults are stricter. In
Gnocchi everybody may say of a resource that it is of any project, and so would have a word in others' alarms and autoscaling; and
it knows no readers, who here change nothing.
"""

from __future__ import annotations

from core.auth.policy import Rule

ADMIN = "role:admin"
SERVICE = "rule:admin_or_service"
OWN = "rule:admin_or_creator"
CHANGE = "(role:member and rule:creator)"
READ_RESOURCE = f"{OWN} or rule:resource_owner"
READ_METRIC = f"{OWN} or rule:metric_owner"
EVERYBODY = (
    *("get resource type", "list resource type"),
    *("get archive policy", "list archive policy"),
    *("get archive policy rule", "list archive policy rule"),
)
ADMINS = (
    *("get status", "delete resource type", "update archive policy", "delete archive policy"),
    *("create archive policy rule", "update archive policy rule", "delete archive policy rule"),
)

RULES = (
    Rule("context_is_admin", ADMIN),
    Rule("admin_or_service", "role:admin or role:service"),
    # who has no project has made it himself
    Rule("creator", "project_id:%(created_by_project_id)s or user_id:%(creator)s"),
    Rule("admin_or_creator", "role:admin or rule:creator"),
    Rule("resource_owner", "project_id:%(project_id)s"),
    Rule("metric_owner", "project_id:%(resource.project_id)s"),
    *(Rule(name, "") for name in EVERYBODY),
    *(Rule(name, ADMIN) for name in ADMINS),
    Rule("create metric", f"{SERVICE} or role:member"),
    Rule("create resource", f"{SERVICE} or (role:member and rule:resource_owner)"),
    Rule("create resource type", SERVICE),
    Rule("update resource type", SERVICE),
    Rule("create archive policy", SERVICE),
    Rule("get resource", READ_RESOURCE),
    Rule("list resource", READ_RESOURCE),
    Rule("search resource", f"{SERVICE} or rule:creator or rule:resource_owner"),
    Rule("update resource", f"{SERVICE} or {CHANGE}"),
    Rule("delete resource", f"{ADMIN} or {CHANGE}"),
    Rule("delete resources", f"{ADMIN} or {CHANGE}"),
    Rule("get metric", f"{SERVICE} or rule:creator or rule:metric_owner"),
    Rule("list metric", READ_METRIC),
    Rule("search metric", READ_METRIC),
    Rule("delete metric", f"{ADMIN} or {CHANGE}"),
    Rule("post measures", f"{SERVICE} or {CHANGE}"),
    # between the service and the daemons of its hosts
    Rule("ringstack:metric:host", "role:service"),
    Rule("ringstack:metric:usage", "role:admin or (role:reader and project_id:%(project_id)s)"),
    Rule("get measures", f"{SERVICE} or rule:creator or rule:metric_owner"),
)
