"""The default policy rules of the data processing service."""

from core.auth.policy import PolicyFile, Rule

READ, CHANGE, PASS_ROLE = "emr-serverless:read", "emr-serverless:change", "emr-serverless:pass_role"
READ_SECRETS = "emr-serverless:read_secrets"  # The output, arguments and Spark settings.
PROJECT = ("project",)

RULES = (
    Rule(READ, "role:reader or role:member or role:admin", PROJECT),
    Rule(READ_SECRETS, "role:member or role:admin", PROJECT),
    Rule(CHANGE, "role:member or role:admin", PROJECT),
    Rule(PASS_ROLE, "role:manager or role:admin", PROJECT),
    Rule("quota:get", "role:admin or (role:reader and project_id:%(project_id)s)", PROJECT),
    Rule("quota:update", "role:admin", PROJECT),
)
POLICY = PolicyFile("data-processing.yaml", RULES)
