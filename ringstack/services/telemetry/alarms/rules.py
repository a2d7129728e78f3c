"""Policy rules of the Alarming API, with Aodh's names and documented defaults."""

from __future__ import annotations

from core.auth.policy import PolicyFile, Rule

READER = "rule:project_reader_or_admin"
MEMBER = "rule:project_member_or_admin"
ADMIN = "rule:context_is_admin"
READ = (
    *("telemetry:alarm_history", "telemetry:get_alarm", "telemetry:get_alarm_state"),
    *("telemetry:get_alarms", "telemetry:get_quotas", "telemetry:query_alarm"),
    "telemetry:query_alarm_history",
)
WRITE = (
    *("telemetry:change_alarm", "telemetry:change_alarm_state", "telemetry:create_alarm"),
    "telemetry:delete_alarm",
)
ADMINISTER = (
    *("telemetry:delete_quotas", "telemetry:get_alarms:all_projects", "telemetry:update_quotas"),
    "segregation",  # Allows viewing and creating alarms for all projects and users.
)
RULES = (
    Rule("context_is_admin", "role:admin"),
    Rule("project_reader", "role:reader and project_id:%(project_id)s"),
    Rule("project_member", "role:member and project_id:%(project_id)s"),
    Rule("project_reader_or_admin", "rule:project_reader or rule:context_is_admin"),
    Rule("project_member_or_admin", "rule:project_member or rule:context_is_admin"),
    *(Rule(name, READER) for name in READ),
    *(Rule(name, MEMBER) for name in WRITE),
    *(Rule(name, ADMIN) for name in ADMINISTER),
)


POLICY = PolicyFile("alarming.yaml", RULES)
