"""Default policy rules of the Identity API.

Names, check strings and scopes follow Keystone's policy reference, so overrides written for
Keystone have the same meaning here. `"X:%(target.…)s"` compares an attribute of the caller with an
attribute of the target.
"""

from __future__ import annotations

from core.auth.policy import PolicyFile, Rule
from core.auth.service_token import MACHINE_ID, USER_ID

ALL = ("system", "domain", "project")
SYSTEM_OR_PROJECT = ("system", "project")
PROJECT = ("project",)
ADMIN = "rule:admin_required"
ADMIN_OR_READER = "rule:admin_required or (role:reader and system_scope:all)"

# Checks that several rules share. Their parentheses are those of Keystone's reference.
SYSTEM_READER = "(role:reader and system_scope:all)"
READ_ANY = f"({ADMIN}) or {SYSTEM_READER}"
CREDENTIAL_OWNER = "user_id:%(target.credential.user_id)s"
READ_CREDENTIAL = f"{READ_ANY} or {CREDENTIAL_OWNER}"
CHANGE_CREDENTIAL = f"({ADMIN}) or {CREDENTIAL_OWNER}"
CHANGE_EC2_CREDENTIAL = f"({ADMIN}) or (role:member and {CREDENTIAL_OWNER})"
READ_OWN = f"{READ_ANY} or rule:owner"
READ_ACCESS_RULE = f"{SYSTEM_READER} or user_id:%(target.user.id)s"
GROUP_DOMAIN = "domain_id:%(target.group.domain_id)s"
USER_DOMAIN = "domain_id:%(target.user.domain_id)s"
PROJECT_DOMAIN = "domain_id:%(target.project.domain_id)s and not None:%(target.project.domain_id)s"
READ_GROUP = f"{READ_ANY} or (role:reader and {GROUP_DOMAIN})"
CHANGE_GROUP = f"({ADMIN}) or (role:manager and {GROUP_DOMAIN})"
CHANGE_MEMBERS = f"({ADMIN}) or (role:manager and {GROUP_DOMAIN} and {USER_DOMAIN})"
CHANGE_USER = f"({ADMIN}) or (role:manager and token.domain.id:%(target.user.domain_id)s)"
READ_PROJECT = (
    f"{READ_ANY} or (role:reader and {PROJECT_DOMAIN}) or project_id:%(target.project.id)s"
)
CHANGE_PROJECT = f"({ADMIN}) or (role:manager and {PROJECT_DOMAIN})"
LIST_IN_DOMAIN = f"{READ_ANY} or (role:reader and domain_id:%(target.domain_id)s)"
LIST_ASSIGNMENTS = (
    f"{READ_ANY} or (role:reader and domain_id:%(target.domain_id)s and not "
    "None:%(target.domain_id)s)"
)
READ_TRUST = (
    f"({ADMIN}) or (role:reader and system_scope:all or "
    "user_id:%(target.trust.trustor_user_id)s or user_id:%(target.trust.trustee_user_id)s)"
)


def _in_grant_domain(role: str) -> str:
    """Return the check for a role on the domain of both the actor and the target of a grant."""
    return " or ".join(
        f"(role:{role} and {actor} and domain_id:%(target.{target})s)"
        for actor in (USER_DOMAIN, GROUP_DOMAIN)
        for target in ("project.domain_id", "domain.id")
    )


ROLE_DOMAIN = "(domain_id:%(target.role.domain_id)s or None:%(target.role.domain_id)s)"
CHECK_GRANT = f"({ADMIN}) or ({SYSTEM_READER} or ({_in_grant_domain('reader')}) and {ROLE_DOMAIN})"
LIST_GRANTS = f"({ADMIN}) or ({SYSTEM_READER} or {_in_grant_domain('reader')})"
CHANGE_GRANT = (
    f"({ADMIN}) or ({_in_grant_domain('admin')}) and {ROLE_DOMAIN} or "
    f"({_in_grant_domain('manager')}) and rule:domain_managed_target_role"
)

RULES = (
    # The cloud's services are administrators everywhere except here, so a service token cannot
    # create an administrator.
    Rule("admin_required", f"(role:admin and not user_id:{USER_ID}) or is_admin:1"),
    Rule("service_role", "role:service"),
    Rule("service_or_admin", "rule:admin_required or rule:service_role"),
    Rule("owner", "user_id:%(user_id)s"),
    Rule("admin_or_owner", "rule:admin_required or rule:owner"),
    Rule("token_subject", "user_id:%(target.token.user_id)s"),
    Rule("admin_or_token_subject", "rule:admin_required or rule:token_subject"),
    Rule("service_admin_or_token_subject", "rule:service_or_admin or rule:token_subject"),
    Rule(
        "domain_managed_target_role",
        "'manager':%(target.role.name)s or 'member':%(target.role.name)s or "
        "'reader':%(target.role.name)s",
    ),
    Rule("identity:get_access_rule", READ_ACCESS_RULE, SYSTEM_OR_PROJECT),
    Rule("identity:list_access_rules", READ_ACCESS_RULE, SYSTEM_OR_PROJECT),
    Rule(
        "identity:delete_access_rule",
        "(role:admin and system_scope:all) or user_id:%(target.user.id)s",
        SYSTEM_OR_PROJECT,
    ),
    Rule("identity:get_application_credential", READ_OWN, SYSTEM_OR_PROJECT),
    Rule("identity:list_application_credentials", READ_OWN, SYSTEM_OR_PROJECT),
    Rule("identity:create_application_credential", "user_id:%(user_id)s", PROJECT),
    Rule("identity:delete_application_credential", "rule:admin_or_owner", SYSTEM_OR_PROJECT),
    Rule("identity:get_auth_catalog", ""),
    Rule("identity:get_auth_projects", ""),
    Rule("identity:get_auth_domains", ""),
    Rule("identity:get_auth_system", ""),
    Rule("identity:get_credential", READ_CREDENTIAL, ALL),
    Rule("identity:list_credentials", READ_CREDENTIAL, ALL),
    Rule("identity:create_credential", CHANGE_CREDENTIAL, ALL),
    Rule("identity:update_credential", CHANGE_CREDENTIAL, ALL),
    Rule("identity:delete_credential", CHANGE_CREDENTIAL, ALL),
    Rule(
        "identity:get_domain",
        "rule:admin_required or (role:reader and system_scope:all) or "
        "token.domain.id:%(target.domain.id)s or "
        "token.project.domain.id:%(target.domain.id)s",
        ALL,
    ),
    Rule(
        "identity:list_domains",
        f"{ADMIN_OR_READER} or (role:reader and domain_id:%(target.domain.id)s)",
        ALL,
    ),
    Rule("identity:create_domain", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_domain", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_domain", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:get_domain_config", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:get_domain_config_default", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:get_security_compliance_domain_config", "", ALL),
    Rule("identity:create_domain_config", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_domain_config", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_domain_config", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:ec2_get_credential", READ_CREDENTIAL, SYSTEM_OR_PROJECT),
    Rule("identity:ec2_list_credentials", READ_OWN, SYSTEM_OR_PROJECT),
    Rule("identity:ec2_create_credential", CHANGE_EC2_CREDENTIAL, SYSTEM_OR_PROJECT),
    Rule("identity:ec2_delete_credential", CHANGE_EC2_CREDENTIAL, SYSTEM_OR_PROJECT),
    Rule("identity:list_iam_policies", ADMIN_OR_READER, SYSTEM_OR_PROJECT),  # Not in Keystone.
    Rule("identity:get_endpoint", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:list_endpoints", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:create_endpoint", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_endpoint", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_endpoint", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:create_endpoint_group", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:list_endpoint_groups", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:get_endpoint_group", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:update_endpoint_group", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_endpoint_group", ADMIN, SYSTEM_OR_PROJECT),
    Rule(
        "identity:list_projects_associated_with_endpoint_group", ADMIN_OR_READER, SYSTEM_OR_PROJECT
    ),
    Rule(
        "identity:list_endpoints_associated_with_endpoint_group", ADMIN_OR_READER, SYSTEM_OR_PROJECT
    ),
    Rule("identity:get_endpoint_group_in_project", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:list_endpoint_groups_for_project", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:add_endpoint_group_to_project", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:remove_endpoint_group_from_project", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:check_grant", CHECK_GRANT, ALL),
    Rule("identity:list_grants", LIST_GRANTS, ALL),
    Rule("identity:create_grant", CHANGE_GRANT, ALL),
    # Not a Keystone rule. It is checked for each role of a changed user or group; see
    # `authd.assignment.escalation`.
    Rule("identity:change_holder", "rule:identity:create_grant", ALL),
    Rule("identity:revoke_grant", CHANGE_GRANT, ALL),
    Rule("identity:list_system_grants_for_user", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:check_system_grant_for_user", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:create_system_grant_for_user", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:revoke_system_grant_for_user", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:list_system_grants_for_group", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:check_system_grant_for_group", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:create_system_grant_for_group", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:revoke_system_grant_for_group", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:get_group", READ_GROUP, ALL),
    Rule("identity:list_groups", READ_GROUP, ALL),
    Rule(
        "identity:list_groups_for_user",
        f"{READ_ANY} or (role:reader and {USER_DOMAIN}) or user_id:%(user_id)s",
        ALL,
    ),
    Rule("identity:create_group", CHANGE_GROUP, ALL),
    Rule("identity:update_group", CHANGE_GROUP, ALL),
    Rule("identity:delete_group", CHANGE_GROUP, ALL),
    Rule("identity:list_users_in_group", READ_GROUP, ALL),
    Rule("identity:remove_user_from_group", CHANGE_MEMBERS, ALL),
    Rule(
        "identity:check_user_in_group",
        f"{READ_ANY} or (role:reader and {GROUP_DOMAIN} and {USER_DOMAIN})",
        ALL,
    ),
    Rule("identity:add_user_to_group", CHANGE_MEMBERS, ALL),
    Rule("identity:create_identity_provider", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:list_identity_providers", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:get_identity_provider", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:update_identity_provider", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_identity_provider", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:get_implied_role", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:list_implied_roles", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:create_implied_role", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_implied_role", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:list_role_inference_rules", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:check_implied_role", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:get_limit_model", "", ALL),
    Rule(
        "identity:get_limit",
        "rule:admin_required or (role:reader and system_scope:all) or "
        "(domain_id:%(target.limit.domain.id)s or "
        "domain_id:%(target.limit.project.domain_id)s) or "
        "(project_id:%(target.limit.project_id)s and not "
        "None:%(target.limit.project_id)s)",
        ALL,
    ),
    Rule("identity:list_limits", "", ALL),
    Rule("identity:create_limits", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_limit", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_limit", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:create_mapping", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:get_mapping", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:list_mappings", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:delete_mapping", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_mapping", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:get_policy", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:list_policies", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:create_policy", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_policy", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_policy", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:create_policy_association_for_endpoint", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:check_policy_association_for_endpoint", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:delete_policy_association_for_endpoint", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:create_policy_association_for_service", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:check_policy_association_for_service", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:delete_policy_association_for_service", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:create_policy_association_for_region_and_service", ADMIN, SYSTEM_OR_PROJECT),
    Rule(
        "identity:check_policy_association_for_region_and_service",
        ADMIN_OR_READER,
        SYSTEM_OR_PROJECT,
    ),
    Rule("identity:delete_policy_association_for_region_and_service", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:get_policy_for_endpoint", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:list_endpoints_for_policy", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:get_project", READ_PROJECT, ALL),
    Rule("identity:list_projects", LIST_IN_DOMAIN, ALL),
    Rule(
        "identity:list_user_projects",
        f"{READ_ANY} or (role:reader and {USER_DOMAIN}) or user_id:%(target.user.id)s",
        ALL,
    ),
    Rule("identity:create_project", CHANGE_PROJECT, ALL),
    Rule("identity:update_project", CHANGE_PROJECT, ALL),
    Rule("identity:delete_project", CHANGE_PROJECT, ALL),
    Rule("identity:list_project_tags", READ_PROJECT, ALL),
    Rule("identity:get_project_tag", READ_PROJECT, ALL),
    Rule("identity:update_project_tags", CHANGE_PROJECT, ALL),
    Rule("identity:create_project_tag", CHANGE_PROJECT, ALL),
    Rule("identity:delete_project_tags", CHANGE_PROJECT, ALL),
    Rule("identity:delete_project_tag", CHANGE_PROJECT, ALL),
    Rule("identity:list_projects_for_endpoint", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:add_endpoint_to_project", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:check_endpoint_in_project", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:list_endpoints_for_project", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:remove_endpoint_from_project", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:create_protocol", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_protocol", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:get_protocol", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:list_protocols", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:delete_protocol", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:get_region", "", ALL),
    Rule("identity:list_regions", "", ALL),
    Rule("identity:create_region", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_region", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_region", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:get_registered_limit", "", ALL),
    Rule("identity:list_registered_limits", "", ALL),
    Rule("identity:create_registered_limits", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_registered_limit", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_registered_limit", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:list_revoke_events", "rule:service_or_admin", SYSTEM_OR_PROJECT),
    Rule(
        "identity:get_role",
        f"({ADMIN_OR_READER}) or (role:manager and rule:domain_managed_target_role)",
        ALL,
    ),
    Rule(
        "identity:list_roles", f"({ADMIN_OR_READER}) or (role:manager and not domain_id:None)", ALL
    ),
    Rule("identity:create_role", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_role", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_role", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:get_domain_role", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:list_domain_roles", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:create_domain_role", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_domain_role", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_domain_role", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:list_role_assignments", LIST_ASSIGNMENTS, ALL),
    Rule("identity:list_role_assignments_for_tree", LIST_ASSIGNMENTS, ALL),
    # Restricted, because this call would allow password guessing without a failure count.
    Rule("identity:check_password", f"user_id:{MACHINE_ID}", ALL),
    Rule("identity:s3tokens_validate", "rule:service_or_admin", ALL),
    Rule("identity:ec2tokens_validate", "rule:service_or_admin", ALL),
    Rule("identity:get_service", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:list_services", f"{ADMIN_OR_READER} or rule:service_role", SYSTEM_OR_PROJECT),
    Rule("identity:create_service", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:update_service", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_service", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:create_service_provider", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:list_service_providers", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:get_service_provider", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule("identity:update_service_provider", ADMIN, SYSTEM_OR_PROJECT),
    Rule("identity:delete_service_provider", ADMIN, SYSTEM_OR_PROJECT),
    Rule(
        "identity:check_token",
        "rule:admin_required or (role:reader and system_scope:all) or rule:token_subject",
        ALL,
    ),
    Rule(
        "identity:validate_token",
        f"{ADMIN_OR_READER} or rule:service_role or rule:token_subject",
        ALL,
    ),
    Rule("identity:revoke_token", "rule:admin_required or rule:token_subject", ALL),
    Rule("identity:create_trust", "user_id:%(target.trust.trustor_user_id)s", PROJECT),
    Rule("identity:list_trusts", ADMIN_OR_READER, SYSTEM_OR_PROJECT),
    Rule(
        "identity:list_trusts_for_trustor",
        "(rule:admin_required) or (role:reader and system_scope:all or "
        "user_id:%(target.trust.trustor_user_id)s)",
        SYSTEM_OR_PROJECT,
    ),
    Rule(
        "identity:list_trusts_for_trustee",
        "(rule:admin_required) or (role:reader and system_scope:all or "
        "user_id:%(target.trust.trustee_user_id)s)",
        SYSTEM_OR_PROJECT,
    ),
    Rule("identity:list_roles_for_trust", READ_TRUST, SYSTEM_OR_PROJECT),
    Rule("identity:get_role_for_trust", READ_TRUST, SYSTEM_OR_PROJECT),
    Rule(
        "identity:delete_trust",
        "rule:admin_required or user_id:%(target.trust.trustor_user_id)s",
        SYSTEM_OR_PROJECT,
    ),
    Rule("identity:get_trust", READ_TRUST, SYSTEM_OR_PROJECT),
    Rule(
        "identity:get_user",
        "(rule:admin_required) or (role:reader and system_scope:all) or (role:reader "
        "and token.domain.id:%(target.user.domain_id)s) or user_id:%(target.user.id)s",
        ALL,
    ),
    Rule("identity:list_users", LIST_IN_DOMAIN, ALL),
    Rule("identity:list_projects_for_user", ""),
    Rule("identity:list_domains_for_user", ""),
    Rule("identity:create_user", CHANGE_USER, ALL),
    Rule("identity:update_user", CHANGE_USER, ALL),
    Rule("identity:delete_user", CHANGE_USER, ALL),
    Rule("identity:revoke_tokens_for_user", "rule:admin_or_owner", ALL),
)


POLICY = PolicyFile("identity.yaml", RULES)
