"""The default policy rules of the Load Balancer API, with Octavia's rule names."""

from core.auth.policy import PolicyFile, Rule

PREFIX = "os_load-balancer_api"
ADMIN = "rule:load-balancer:admin"
READ, WRITE = "rule:load-balancer:read", "rule:load-balancer:write"
READ_GLOBAL = "rule:load-balancer:read-global"

_CRUD = {"get_all": READ, "get_one": READ, "post": WRITE, "put": WRITE, "delete": WRITE}
_TOP_LEVEL = _CRUD | {"get_all-global": READ_GLOBAL}
_OPERATIONS = {
    "loadbalancer": _TOP_LEVEL | {"get_stats": READ, "get_status": READ, "put_failover": ADMIN},
    "listener": _TOP_LEVEL | {"get_stats": READ},
    "pool": _TOP_LEVEL,
    "member": _CRUD,
    "healthmonitor": _TOP_LEVEL,
    "l7policy": _TOP_LEVEL,
    "l7rule": _CRUD,
    "quota": {
        **dict.fromkeys(("get_all", "get_one", "get_defaults"), READ),
        **dict.fromkeys(("put", "delete"), ADMIN),
        "get_all-global": READ_GLOBAL,
    },
    "provider": {"get_all": READ},
    "provider-flavor": {"get_all": ADMIN},
    "provider-availability-zone": {"get_all": ADMIN},
    "flavor": {"get_all": READ},
    "availability-zone": {"get_all": READ},
}

RULES = (
    Rule("context_is_admin", "role:admin"),
    Rule("ringstack:load-balancer:host", "role:service"),
    Rule("load-balancer:admin", "rule:context_is_admin"),
    Rule("load-balancer:read", f"{ADMIN} or (role:reader and project_id:%(project_id)s)"),
    Rule("load-balancer:read-global", ADMIN),
    Rule("load-balancer:write", f"{ADMIN} or (role:member and project_id:%(project_id)s)"),
    *(
        Rule(f"{PREFIX}:{resource}:{operation}", check, ("project",))
        for resource, operations in _OPERATIONS.items()
        for operation, check in operations.items()
    ),
)
POLICY = PolicyFile("load-balancer.yaml", RULES)
