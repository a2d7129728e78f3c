"""The default policy rules of the EC2 API. The rules of the underlying services apply as well."""

from core.auth.policy import PolicyFile, Rule

DESCRIBE, CHANGE, PASS_ROLE = "ec2:describe", "ec2:change", "ec2:pass_role"
PROJECT = ("project",)

RULES = (
    Rule(DESCRIBE, "role:reader or role:member or role:admin", PROJECT),
    Rule(CHANGE, "role:member or role:admin", PROJECT),
    Rule(PASS_ROLE, "role:manager or role:admin", PROJECT),
)
POLICY = PolicyFile("ec2.yaml", RULES)
