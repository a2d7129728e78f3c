"""Policy rules of the operator API.

They admit only cloud administrators, unless `DATA/policy/operate.yaml` overrides them.
"""

from __future__ import annotations

from core.auth.policy import PolicyFile, Rule

ADMIN = "rule:context_is_admin"
READ = "operate:read"
STAGE = "operate:stage_ring"
APPLY = "operate:apply_ring"
WHY = "operate:why"
REQUESTS = "operate:requests"

RULES = (
    Rule("context_is_admin", "role:admin"),
    Rule(READ, ADMIN, former_name="operate:look"),
    *(Rule(name, ADMIN) for name in (STAGE, APPLY, WHY, REQUESTS)),
)


POLICY = PolicyFile("operate.yaml", RULES)
