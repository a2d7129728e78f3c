"""Who may use IAM, as rules that an operator may change in `DATA/policy/iam.yaml`.

What is made here outlives the key that made it, so a `member` does not suffice: it takes who manages the project. Users and roles of IAM
have no role of the identity service and so never pass.
"""

from __future__ import annotations

from core.auth.policy import Rule

SHOW, CHANGE = "iam:show", "iam:change"
PROJECT = ("project",)

RULES = (
    Rule(SHOW, "role:reader", PROJECT),
    Rule(CHANGE, "role:manager", PROJECT),
)
