"""Default policy rules for IAM, which `DATA/policy/iam.yaml` can override.

IAM entities outlive the key that created them, so changes require the project's `manager` role and
not only `member`. IAM users and roles have no identity service role, so they never pass these
rules.
"""

from __future__ import annotations

from core.auth.policy import PolicyFile, Rule

SHOW, CHANGE = "iam:show", "iam:change"
PROJECT = ("project",)

RULES = (Rule(SHOW, "role:reader", PROJECT), Rule(CHANGE, "role:manager", PROJECT))


POLICY = PolicyFile("iam.yaml", RULES)
