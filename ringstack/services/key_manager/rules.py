"""The default policy rules of the key manager, with Barbican's names.

A rule is checked only for entities of the token's project. `private` is true if an ACL excludes
the caller.
"""

from core.auth.policy import PolicyFile, Rule

READER = "role:reader and not True:%(private)s"
MEMBER = "role:member and not True:%(private)s"
CHECKS = {
    READER: "secrets:get secret:get secret_meta:get secret_acls:get "
    "containers:get container:get container_acls:get",
    MEMBER: "secrets:post secret:put secret:decrypt secret_meta:put containers:post "
    "secret_acls:put_patch secret_acls:delete container_acls:put_patch container_acls:delete",
    f"role:admin or ({MEMBER})": "secret:delete container:delete",
}
RULES = tuple(
    Rule(name, check, ("project",)) for check, names in CHECKS.items() for name in names.split()
)
POLICY = PolicyFile("key-manager.yaml", RULES)
