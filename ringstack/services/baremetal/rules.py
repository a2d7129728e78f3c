"""The default policy rules of the bare-metal service, after Ironic's secure RBAC defaults.

As in the other services, the `admin` role applies to the whole cloud in any scope. A controller's
address makes the cloud connect to it, so only administrators read or write `driver_info`.
Virtual media make the controller fetch a URL from the management network, so projects attach none.
"""

from core.auth.policy import PolicyFile, Rule

ADMIN = "rule:context_is_admin"
OWNS, LEASES = "project_id:%(node.owner)s", "project_id:%(node.lessee)s"
SYSTEM_MEMBER = f"{ADMIN} or (role:member and system_scope:all)"
SYSTEM_READER = f"{ADMIN} or (role:reader and system_scope:all)"
READER = f"{SYSTEM_READER} or (role:reader and ({OWNS} or {LEASES}))"
MEMBER = f"{SYSTEM_MEMBER} or (role:member and ({OWNS} or {LEASES}))"
OWNER_MEMBER = f"{SYSTEM_MEMBER} or (role:member and {OWNS})"
OWNER_MANAGER = f"{SYSTEM_MEMBER} or (role:manager and {OWNS})"
OWNER_OR_LESSEE_MANAGER = f"{OWNER_MEMBER} or (role:manager and {LEASES})"
ALLOCATION_OWNER = "project_id:%(allocation.owner)s"

# The rule names after `baremetal:`, by check string.
CHECKS = {
    ADMIN: """node:create node:delete node:get:driver_info node:update:driver_info
        node:update:driver_interfaces node:update:chassis_uuid node:disable_cleaning
        node:vendor_passthru node:set_node_shard node:ipa_heartbeat driver:ipa_lookup
        driver:vendor_passthru chassis:create chassis:delete deploy_template:create
        deploy_template:update deploy_template:delete""",
    SYSTEM_MEMBER: """node:update:owner node:update:conductor_group node:update_owner_provisioned
        node:set_indicator_state node:vmedia:attach chassis:update allocation:create_restricted""",
    SYSTEM_READER: """node:list_all port:list_all volume:list_all allocation:list_all chassis:get
        conductor:get driver:get driver:get_properties driver:get_raid_logical_disk_properties
        deploy_template:get shards:get node:get:driver_internal_info
        volume:view_target_properties""",
    f"{SYSTEM_READER} or (role:reader and {OWNS})": """node:get:last_error node:get:reservation
        node:history:get node:inventory:get""",
    f"{ADMIN} or role:reader": "node:list port:list volume:list allocation:list portgroup:list",
    f"{ADMIN} or role:member": "allocation:create",
    READER: """node:get node:get_states node:vif:list node:traits:list node:bios:get
        node:firmware:get node:get_indicator_state node:vmedia:get port:get portgroup:get
        volume:get""",
    MEMBER: "node:update node:update_extra node:set_power_state",
    OWNER_MEMBER: """node:update:properties node:update:lessee node:update:name node:update:retired
        node:update:network_data node:set_boot_mode node:set_secure_boot node:set_raid_state
        node:get_console node:set_console_state""",
    OWNER_OR_LESSEE_MANAGER: """node:update_instance_info node:update:instance_uuid node:validate
        node:set_maintenance node:clear_maintenance node:set_provision_state node:vif:attach
        node:vif:detach node:vmedia:detach volume:update""",
    OWNER_MANAGER: """node:get_boot_device node:set_boot_device node:inject_nmi node:traits:set
        node:traits:delete port:create port:update port:delete portgroup:create portgroup:update
        portgroup:delete""",
    f"{SYSTEM_MEMBER} or (role:manager and ({OWNS} or {LEASES}))": "volume:create volume:delete",
    f"{SYSTEM_READER} or (role:reader and {ALLOCATION_OWNER})": "allocation:get",
    f"{SYSTEM_MEMBER} or (role:member and {ALLOCATION_OWNER})": """allocation:update
        allocation:delete""",
}
RULES = (
    Rule("context_is_admin", "role:admin"),
    *(
        Rule(f"baremetal:{name}", check, ("system", "project"))
        for check, names in CHECKS.items()
        for name in names.split()
    ),
)
POLICY = PolicyFile("baremetal.yaml", RULES)
