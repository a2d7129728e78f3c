"""Property tests of federation mapping with arbitrary rules and claims."""

from __future__ import annotations

from hypothesis import event, given
from hypothesis import strategies as st

from authd.federation.mapping import check_rules, claims_of, map_claims
from core.api.fault import Fault

TEXT = st.text(st.characters(exclude_characters="\0", codec="utf-8"), max_size=12)
TEMPLATE_TEXT = st.one_of(
    TEXT, st.sampled_from(["{0}", "{1}", "a {0} b", "{0.__class__}", "{}", "{0}{1}"])
)
JSON = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(), TEXT),
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(TEXT, inner, max_size=3)),
    max_leaves=8,
)
DOMAIN = st.fixed_dictionaries({}, optional={"id": TEXT, "name": TEXT})
LOCAL = st.fixed_dictionaries(
    {},
    optional={
        "user": st.fixed_dictionaries(
            {}, optional={"name": TEMPLATE_TEXT, "id": TEMPLATE_TEXT, "email": TEMPLATE_TEXT}
        ),
        "group": st.fixed_dictionaries(
            {}, optional={"name": TEMPLATE_TEXT, "id": TEMPLATE_TEXT, "domain": DOMAIN}
        ),
        "groups": TEMPLATE_TEXT,
        "group_ids": TEMPLATE_TEXT,
        "domain": DOMAIN,
    },
)
REMOTE = st.fixed_dictionaries(
    {"type": st.sampled_from(["sub", "groups", "email"])},
    optional={
        "any_one_of": st.lists(TEXT, max_size=3),
        "not_any_of": st.lists(TEXT, max_size=3),
        "whitelist": st.lists(TEXT, max_size=3),
        "blacklist": st.lists(TEXT, max_size=3),
        "regex": st.booleans(),
    },
)
RULES = st.lists(
    st.fixed_dictionaries(
        {"local": st.lists(LOCAL, max_size=3), "remote": st.lists(REMOTE, min_size=1, max_size=3)}
    ),
    min_size=1,
    max_size=3,
)
CLAIMS = st.dictionaries(st.sampled_from(["sub", "groups", "email", "x"]), JSON, max_size=4)


@given(rules=st.one_of(JSON, RULES), claims=CLAIMS)
def test_mapping_rules_are_rejected_or_applied(rules, claims):
    """Invalid rules give 400, and rules that match no user give 401.

    Every mapped name comes from the input.
    """
    try:
        check_rules(rules)
        mapped = map_claims(rules, claims_of(claims))
    except Fault as fault:
        event(str(fault.status))
        status = fault.status
    else:
        status = 0
    assert status in {0, 400, 401}
    if status:
        return
    assert mapped.user.name
    assert all(isinstance(name, str) and name for name in mapped.group_ids)
    assert "class" not in mapped.user.name or "class" in repr((rules, claims))


@given(groups=st.lists(TEXT.filter(bool), max_size=5, unique=True), keep=st.lists(TEXT, max_size=5))
def test_whitelist_passes_only_listed_groups(groups, keep):
    """The claim's order is preserved, and a blacklist gives the complement."""
    for kind in ("whitelist", "blacklist"):
        rules = [
            {
                "local": [{"user": {"name": "{0}"}}, {"group_ids": "{1}"}],
                "remote": [{"type": "sub"}, {"type": "groups", kind: keep}],
            }
        ]
        check_rules(rules)
        claims = claims_of({"sub": "me", "groups": [*groups, ""]})
        expected = [group for group in groups if (group in keep) == (kind == "whitelist")]
        assert map_claims(rules, claims).group_ids == tuple(expected)


def test_first_match_names_user_and_all_matches_add_groups():
    """This follows the examples in the Identity API documentation."""
    rules = [
        {
            "local": [{"user": {"name": "{0}"}}, {"group": {"id": "staff"}}],
            "remote": [
                {"type": "email"},
                {"type": "groups", "any_one_of": [r".*@corp\.test$"], "regex": True},
            ],
        },
        {
            "local": [{"user": {"name": "guest"}}, {"group": {"id": "all"}}],
            "remote": [{"type": "sub"}],
        },
    ]
    check_rules(rules)
    claims = claims_of({"sub": "1", "email": "a@corp.test", "groups": ["x@corp.test"]})
    mapped = map_claims(rules, claims)
    assert mapped.user.name == "a@corp.test"
    assert mapped.group_ids == ("staff", "all")
    assert map_claims(rules, claims_of({"sub": "1"})).user.name == "guest"
