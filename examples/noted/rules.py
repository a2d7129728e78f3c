"""The default policy rules of the journal service."""

from core.auth.policy import PolicyFile, Rule

PROJECT = ("project",)
ADMIN = "rule:context_is_admin"
MEMBER = f"{ADMIN} or (role:member and project_id:%(project_id)s)"
READER = f"{ADMIN} or (role:reader and project_id:%(project_id)s)"

RULES = (
    Rule("context_is_admin", "role:admin"),
    Rule("note:create", MEMBER, PROJECT),
    Rule("note:get", READER, PROJECT),
    Rule("note:delete", MEMBER, PROJECT),
    Rule("quota:get", READER, PROJECT),
    Rule("quota:update", ADMIN, PROJECT),
)
POLICY = PolicyFile("journal.yaml", RULES)
