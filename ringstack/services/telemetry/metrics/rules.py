"""Policy rules of the Metric API, with Gnocchi's names and documented defaults.

A caller owns the items created from its project and the data about its project's resources.

Two defaults are stricter than Gnocchi's. There, any user can assign a resource to any project, and
thus influence that project's alarms and autoscaling. Gnocchi also has no reader role; here, readers
cannot change anything.
"""

from __future__ import annotations

from core.auth.policy import PolicyFile, Rule

ADMIN = "role:admin"
SERVICE = "rule:admin_or_service"
CREATOR_OR_ADMIN = "rule:admin_or_creator"
CREATOR_MEMBER = "(role:member and rule:creator)"
READ_RESOURCE = f"{CREATOR_OR_ADMIN} or rule:resource_owner"
READ_METRIC = f"{CREATOR_OR_ADMIN} or rule:metric_owner"
PUBLIC_RULES = (
    *("get resource type", "list resource type"),
    *("get archive policy", "list archive policy"),
    *("get archive policy rule", "list archive policy rule"),
)
ADMIN_RULES = (
    *("get status", "delete resource type", "update archive policy", "delete archive policy"),
    *("create archive policy rule", "update archive policy rule", "delete archive policy rule"),
)

RULES = (
    Rule("context_is_admin", ADMIN),
    Rule("admin_or_service", "role:admin or role:service"),
    # A creator without a project is matched by user ID.
    Rule("creator", "project_id:%(created_by_project_id)s or user_id:%(creator)s"),
    Rule("admin_or_creator", "role:admin or rule:creator"),
    Rule("resource_owner", "project_id:%(project_id)s"),
    Rule("metric_owner", "project_id:%(resource.project_id)s"),
    *(Rule(name, "") for name in PUBLIC_RULES),
    *(Rule(name, ADMIN) for name in ADMIN_RULES),
    Rule("create metric", f"{SERVICE} or role:member"),
    Rule("create resource", f"{SERVICE} or (role:member and rule:resource_owner)"),
    Rule("create resource type", SERVICE),
    Rule("update resource type", SERVICE),
    Rule("create archive policy", SERVICE),
    Rule("get resource", READ_RESOURCE),
    Rule("list resource", READ_RESOURCE),
    Rule("search resource", f"{SERVICE} or rule:creator or rule:resource_owner"),
    Rule("update resource", f"{SERVICE} or {CREATOR_MEMBER}"),
    Rule("delete resource", f"{ADMIN} or {CREATOR_MEMBER}"),
    Rule("delete resources", f"{ADMIN} or {CREATOR_MEMBER}"),
    Rule("get metric", f"{SERVICE} or rule:creator or rule:metric_owner"),
    Rule("list metric", READ_METRIC),
    Rule("search metric", READ_METRIC),
    Rule("delete metric", f"{ADMIN} or {CREATOR_MEMBER}"),
    Rule("post measures", f"{SERVICE} or {CREATOR_MEMBER}"),
    # For calls from the hosts' daemons to this service.
    Rule("ringstack:metric:host", "role:service"),
    Rule("ringstack:metric:usage", "role:admin or (role:reader and project_id:%(project_id)s)"),
    Rule("get measures", f"{SERVICE} or rule:creator or rule:metric_owner"),
)


POLICY = PolicyFile("metric.yaml", RULES)
