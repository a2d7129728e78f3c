"""Property tests of identity rules: redelegation, limits, tags and delegation."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from authd.credential import delegation, redelegation
from authd.resource import limit_models, tags
from core.api.fault import Fault
from core.auth.identity import Identity

COUNTS = st.one_of(st.none(), st.integers(0, 6))
TIMES = st.one_of(st.none(), st.integers(1, 10**6))
ROLES = st.frozensets(st.sampled_from(("r1", "r2", "r3")))
TRUST_REQUESTS = st.fixed_dictionaries(
    {
        "impersonation": st.booleans(),
        "project_id": st.sampled_from(("p1", "p2")),
    },
    optional={
        "allow_redelegation": st.sampled_from((True, False, None)),
        "redelegation_count": COUNTS,
        "remaining_uses": st.one_of(st.none(), st.integers(1, 3)),
    },
)


@given(TRUST_REQUESTS, st.integers(0, 5), TIMES, TIMES, ROLES, ROLES, st.booleans())
def test_redelegated_trust_never_exceeds_its_parent(
    given_: dict[str, Any],
    depth: int,
    parent_us: int | None,
    wanted_us: int | None,
    parent_roles: frozenset[str],
    roles: frozenset[str],
    impersonation: bool,
) -> None:
    """Depth, expiry, roles, impersonation and project are all bound by the parent."""
    parent = {"id": "t", "project_id": "p1", "impersonation": impersonation}
    try:
        remaining_depth = redelegation.child_depth(depth, given_)
        end_us = redelegation.child_expiry(parent_us, wanted_us)
        redelegation.check_child(parent, given_, parent_roles=parent_roles, roles=roles)
    except Fault:
        return
    assert 0 <= remaining_depth < depth <= redelegation.REDELEGATION_MAX
    assert parent_us is None or (end_us is not None and end_us <= parent_us)
    assert roles <= parent_roles
    assert impersonation or not given_["impersonation"]
    assert given_["project_id"] == "p1"


@given(st.integers(-1, 50), st.integers(-1, 50), st.lists(st.integers(-1, 50), max_size=4))
def test_strict_limit_checks_agree_for_project_and_domain(
    limit: int, bound: int, others: list[int]
) -> None:
    """The project check and the domain check reject exactly the same pairs of limits."""

    def is_rejected(check: Any, *arguments: Any) -> bool:
        try:
            check("strict_two_level", *arguments)
        except Fault:
            return True
        return False

    project = is_rejected(limit_models.check_project, limit, bound)
    assert project == is_rejected(limit_models.check_domain, bound, [limit])
    if project:
        assert is_rejected(limit_models.check_domain, bound, [*others, limit])
    limit_models.check_project("flat", limit, bound)


NAMES = st.lists(st.sampled_from("abcd"), max_size=4, unique=True)


@given(NAMES, NAMES)
def test_negated_tag_filters_are_complements(held: list[str], wanted: list[str]) -> None:
    """`not-tags` is the complement of `tags`, and matching all implies matching any."""
    assume(wanted)
    text = ",".join(wanted)
    matches_all, matches_any = (
        tags.matches_filters(held, {"tags": text}),
        tags.matches_filters(held, {"tags-any": text}),
    )
    assert tags.matches_filters(held, {"not-tags": text}) != matches_all
    assert tags.matches_filters(held, {"not-tags-any": text}) != matches_any
    assert matches_any or not matches_all


@given(
    st.lists(st.sampled_from(("password", "token", "application_credential", "ec2credential"))),
    st.sampled_from(("", "t")),
    st.sampled_from(("", "a")),
)
def test_delegated_identity_cannot_create_credentials(
    methods: list[str], trust_id: str, credential_id: str
) -> None:
    """A caller that did not authenticate directly cannot access the user's secrets."""
    identity = Identity(
        user_id="u",
        methods=tuple(methods),
        trust_id=trust_id,
        application_credential_id=credential_id,
    )
    delegated_methods = {"application_credential", "ec2credential"} & set(methods)
    if trust_id or credential_id or delegated_methods:
        with pytest.raises(Fault):
            delegation.reject_delegated(identity)
    else:
        delegation.reject_delegated(identity)
        delegation.reject_for_trusts(identity)
        delegation.reject_for_application_credentials(identity, change=True)
    if credential_id or delegated_methods:
        with pytest.raises(Fault):
            delegation.reject_for_trusts(identity)
