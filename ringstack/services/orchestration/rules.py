"""Policy rules of the Orchestration API, with Heat's names and defaults."""

from __future__ import annotations

from core.auth.policy import PolicyFile, Rule

READER = "rule:project_reader"
MEMBER = "rule:project_member"
READ = (
    *("actions:snapshot", "build_info:build_info", "events:index", "events:show"),
    *("resource:index", "resource:metadata", "resource:show"),
    *("software_configs:index", "software_configs:show"),
    *("software_deployments:index", "software_deployments:metadata", "software_deployments:show"),
    *("stacks:detail", "stacks:environment", "stacks:files", "stacks:generate_template"),
    *("stacks:index", "stacks:list_outputs", "stacks:list_resource_types"),
    *("stacks:list_template_functions", "stacks:list_template_versions", "stacks:lookup"),
    *("stacks:resource_schema", "stacks:show", "stacks:show_output", "stacks:template"),
)
WRITE = (
    *("actions:action", "resource:mark_unhealthy", "resource:signal", "software_configs:create"),
    *("software_deployments:create", "software_deployments:delete", "software_deployments:update"),
    *("stacks:abandon", "stacks:export", "stacks:list_snapshots", "stacks:show_snapshot"),
    *("stacks:snapshot", "stacks:delete_snapshot", "stacks:restore_snapshot"),
    *("software_configs:delete", "stacks:create", "stacks:delete", "stacks:preview"),
    *("stacks:preview_update", "stacks:update", "stacks:update_patch", "stacks:validate_template"),
)
RULES = (
    Rule("context_is_admin", "role:admin"),
    Rule("project_reader", "role:admin or (role:reader and project_id:%(project_id)s)"),
    Rule("project_member", "role:admin or (role:member and project_id:%(project_id)s)"),
    Rule("service:index", "role:admin"),
    Rule("stacks:global_index", "role:admin"),
    *(Rule(name, READER) for name in READ),
    *(Rule(name, MEMBER) for name in WRITE),
)


POLICY = PolicyFile("orchestration.yaml", RULES)
