"""Policy rules of the operator API.

They admit only cloud administrators, except that a project's users may read its activity.
`DATA/policy/operate.yaml` overrides them.
"""

from __future__ import annotations

from core.auth.policy import PolicyFile, Rule

ADMIN = "rule:context_is_admin"
READ = "operate:read"
STAGE = "operate:stage_ring"
APPLY = "operate:apply_ring"
WHY = "operate:why"
REQUESTS = "operate:requests"
ACTIVITY = "operate:activity"
ALL_ACTIVITY = "operate:all_activity"

RULES = (
    Rule("context_is_admin", "role:admin"),
    Rule(READ, ADMIN, former_name="operate:look"),
    *(Rule(name, ADMIN) for name in (STAGE, APPLY, WHY, REQUESTS, ALL_ACTIVITY)),
    Rule(ACTIVITY, f"{ADMIN} or (role:reader and project_id:%(project_id)s)"),
)


POLICY = PolicyFile("operate.yaml", RULES)
