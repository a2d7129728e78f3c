"""Property tests of effective role assignments on arbitrary graphs."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from authd.assignment.assignments import Assignment, AssignmentGraph, expand_grants

USERS, GROUPS, PROJECTS, ROLES = ("u1", "u2"), ("g1", "g2"), ("p1", "p2"), ("r1", "r2", "r3", "r4")
GRANTS = st.lists(
    st.one_of(
        st.builds(
            Assignment,
            st.just("user"),
            st.sampled_from(USERS),
            st.just("project"),
            st.sampled_from(PROJECTS),
            st.sampled_from(ROLES),
            st.booleans(),
            st.just(""),
            st.none(),
            st.just(""),
        ),
        st.builds(
            Assignment,
            st.just("group"),
            st.sampled_from(GROUPS),
            st.just("domain"),
            st.just("d"),
            st.sampled_from(ROLES),
            st.booleans(),
            st.just(""),
            st.none(),
            st.just(""),
        ),
    ),
    max_size=8,
)
GRAPHS = st.builds(
    AssignmentGraph,
    st.fixed_dictionaries({name: st.sets(st.sampled_from(USERS)) for name in GROUPS}),
    st.just({"d": PROJECTS, "p1": ["p2"]}),
    st.dictionaries(st.sampled_from(ROLES), st.sets(st.sampled_from(ROLES))),
    st.frozensets(st.sampled_from(ROLES)),
)


@given(GRANTS, GRAPHS)
def test_effective_assignments_are_unique_and_per_user(
    grants: list[Assignment], world: AssignmentGraph
) -> None:
    """Implied role cycles terminate, and domain roles are omitted.

    Every effective assignment traces back to a grant.
    """
    assignments = expand_grants(grants, world)
    assert len(assignments) == len(set(assignments))
    for assignment in assignments:
        assert assignment.actor == "user"
        assert not assignment.inherited
        assert assignment.role_id not in world.domain_roles
        origin = (
            assignment.via_group or assignment.actor_id,
            (assignment.via_target or (assignment.target, assignment.target_id)),
        )
        assert any(
            (grant.actor_id, (grant.target, grant.target_id)) == origin
            and grant.role_id == (assignment.via_role or assignment.role_id)
            and grant.inherited == (assignment.via_target is not None)
            for grant in grants
        )


@given(GRANTS, GRAPHS)
def test_adding_grant_never_removes_effective_assignment(
    grants: list[Assignment], world: AssignmentGraph
) -> None:
    assert set(expand_grants(grants[1:], world)) <= set(expand_grants(grants, world))
