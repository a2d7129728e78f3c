"""Per-domain configuration."""

from __future__ import annotations

import sqlalchemy as sa

from authd.identity import domain_options
from tests.support.services.identity_harness import IdentityHarness

CONFIG = {"identity": {"driver": "ldap"}, "ldap": {"url": "ldap://x", "user_tree_dn": "ou=Users"}}


def test_options_are_created_shown_updated_and_deleted(harness: IdentityHarness) -> None:
    """Each operation works on the whole configuration, a group or a single option."""
    domain = harness.create("domain", name="configured")
    path = f"/v3/domains/{domain['id']}/config"
    assert harness.admin("GET", path).status == 404
    assert harness.admin("PUT", path, {"config": CONFIG}).status == 201
    assert harness.admin("PUT", path, {"config": CONFIG}).status == 200
    assert harness.admin("GET", path).body["config"] == CONFIG
    assert harness.admin("GET", f"{path}/ldap").body["config"] == {"ldap": CONFIG["ldap"]}
    assert harness.admin("GET", f"{path}/ldap/url").body["config"] == {"url": "ldap://x"}
    limit = {"config": {"identity": {"list_limit": 5}}}
    assert harness.admin("PATCH", f"{path}/identity", limit).body["config"]["identity"] == {
        "driver": "ldap",
        "list_limit": 5,
    }
    single_option = {"config": {"url": "ldap://y"}}
    assert (
        harness.admin("PATCH", f"{path}/ldap/url", single_option).body["config"]["ldap"]["url"]
        == "ldap://y"
    )
    assert harness.admin("DELETE", f"{path}/ldap/url").status == 204
    assert harness.admin("GET", f"{path}/ldap/url").status == 404
    assert harness.admin("DELETE", f"{path}/ldap").status == 204
    assert harness.admin("GET", f"{path}/ldap").status == 404
    assert harness.admin("DELETE", path).status == 204
    assert harness.admin("GET", path).status == 404
    assert harness.demo("GET", path).status == 403


def test_unknown_options_and_malformed_bodies_are_rejected(harness: IdentityHarness) -> None:
    """Unknown groups and options return 403, and a non-object configuration returns 400."""
    domain = harness.create("domain", name="misconfigured")
    path = f"/v3/domains/{domain['id']}/config"
    for config in ({}, {"colour": {"a": 1}}, {"ldap": {"colour": 1}}, {"ldap": 5}, {"ldap": {}}):
        assert harness.admin("PUT", path, {"config": config}).status == 403, config
    assert harness.admin("PUT", path, {"config": []}).status == 400
    assert harness.admin("GET", f"{path}/colour").status == 403
    assert harness.admin("PATCH", f"{path}/ldap", {"config": CONFIG}).status == 403
    assert harness.admin("PATCH", f"{path}/ldap", {"config": {"ldap": {"url": "x"}}}).status == 404
    assert harness.admin("PUT", "/v3/domains/none/config", {"config": CONFIG}).status == 404


def test_password_option_is_encrypted_and_never_shown(harness: IdentityHarness) -> None:
    """It appears neither in API responses nor as plaintext in the database."""
    domain = harness.create("domain", name="secretive")
    path = f"/v3/domains/{domain['id']}/config"
    config = {"ldap": {"url": "ldap://x", "password": "very-secret"}}
    assert b"very-secret" not in harness.admin("PUT", path, {"config": config}).raw
    assert harness.admin("GET", f"{path}/ldap/password").status == 404

    async def stored() -> str:
        async with harness.database.read() as db:
            table = domain_options.TABLE
            result = await db.execute(sa.select(table.c.value).where(table.c.option == "password"))
            return str(result.scalar_one())

    assert "very-secret" not in harness.run(stored())


def test_defaults_and_password_rules_can_be_read(harness: IdentityHarness) -> None:
    """Administrators can read the defaults, and every user can read the password rules."""
    top = "/v3/domains/config"
    assert set(harness.admin("GET", f"{top}/default").body["config"]) == {"identity", "ldap"}
    assert harness.admin("GET", f"{top}/identity/driver/default").body["config"] == {
        "driver": "sql"
    }
    assert harness.admin("GET", f"{top}/colour/default").status == 403
    path = "/v3/domains/default/config/security_compliance"
    rules = harness.demo("GET", path).body["config"]["security_compliance"]
    assert rules == {"password_regex": ".*", "password_regex_description": None}
    assert harness.demo("GET", f"{path}/password_regex").status == 200
    assert harness.demo("GET", f"{path}/lockout").status == 403
    other = harness.create("domain", name="other-rules")
    assert harness.demo("GET", path.replace("default", other["id"])).status == 403
