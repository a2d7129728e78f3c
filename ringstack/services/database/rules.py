"""The default policy rules of the Database API, with Trove's rule names."""

from core.auth.policy import PolicyFile, Rule

ADMIN = "rule:context_is_admin"
_READ = """
    instance:index instance:detail instance:show instance:backups instance:configuration
    instance:extension:root:index instance:extension:user:index instance:extension:user:show
    instance:extension:user_access:index instance:extension:database:index
    backup:index backup:show configuration:index configuration:show configuration:instances
    configuration-parameter:index configuration-parameter:show
    configuration-parameter:index_by_version configuration-parameter:show_by_version
    datastore:index datastore:show datastore:version_index datastore:version_show
    datastore:version_show_by_uuid datastore:list_associated_flavors flavor:index flavor:show
    limits:index ringstack:quota:show ringstack:ca_certificate:show
"""
_WRITE = """
    instance:create instance:delete instance:update instance:edit instance:restart
    instance:resize_volume instance:resize_flavor instance:reset_status
    instance:promote_to_replica_source instance:eject_replica_source
    instance:extension:root:create instance:extension:root:delete
    instance:extension:user:create instance:extension:user:delete instance:extension:user:update
    instance:extension:user:update_all instance:extension:user_access:update
    instance:extension:user_access:delete instance:extension:database:create
    instance:extension:database:delete backup:create backup:delete
    configuration:create configuration:delete configuration:update configuration:edit
"""
_CHECKS = {
    f"{ADMIN} or (role:reader and project_id:%(project_id)s)": _READ,
    f"{ADMIN} or (role:member and project_id:%(project_id)s)": _WRITE,
    ADMIN: "backup:index:all_projects ringstack:mgmt",
}
RULES = (
    Rule("context_is_admin", "role:admin"),
    *(
        Rule(name, check, ("project",))
        for check, names in _CHECKS.items()
        for name in names.split()
    ),
)
POLICY = PolicyFile("database.yaml", RULES)
