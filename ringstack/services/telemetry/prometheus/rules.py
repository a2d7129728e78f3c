"""Policy rules of the Prometheus API.

The names match those of Aetos, OpenStack's proxy for Prometheus.
"""

from __future__ import annotations

from core.auth.policy import PolicyFile, Rule

READ = ("label", "labels", "metadata", "query", "series")

RULES = (
    Rule("context_is_admin", "role:admin"),
    Rule("project_reader", "role:admin or role:reader"),
    Rule("project_member", "role:admin or role:member"),
    *(Rule(f"telemetry:{name}", "rule:project_reader") for name in READ),
    Rule("telemetry:write", "rule:project_member"),
    Rule("ringstack:series:node", "role:service"),
    Rule("telemetry:status", "rule:project_reader"),
    Rule("telemetry:query:all_projects", "role:admin"),
)


POLICY = PolicyFile("prometheus.yaml", RULES)
