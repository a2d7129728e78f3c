"""The revocation list matches a naive evaluation of its events, in any order."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from core.auth.access_rules import AccessRule, permits
from core.auth.identity import Identity
from core.auth.revocation import KINDS, Revocation, RevocationList, marks_of

NAME = st.sampled_from(["a", "b", "c"])
EVENT = st.builds(
    Revocation,
    st.integers(1, 50),
    st.sampled_from(KINDS),
    st.one_of(NAME, st.tuples(NAME, NAME).map("/".join)),
    st.integers(0, 10),
)
IDENTITY = st.builds(
    Identity,
    user_id=NAME,
    user_domain_id=NAME,
    project_id=st.one_of(st.just(""), NAME),
    project_domain_id=NAME,
    domain_id=st.one_of(st.just(""), NAME),
    system=st.booleans(),
    roles=st.lists(NAME, max_size=2).map(tuple),
    issued_us=st.integers(0, 10),
    audit_ids=st.lists(NAME, min_size=1, max_size=2).map(tuple),
    trust_id=st.one_of(st.just(""), NAME),
    trustor_id=NAME,
    application_credential_id=st.one_of(st.just(""), NAME),
    access_key=st.one_of(st.just(""), NAME),
    federation=st.none() | st.tuples(NAME, NAME, st.just(())),
)


@given(events=st.lists(EVENT, max_size=20), identity=IDENTITY, order=st.randoms())
def test_token_is_revoked_if_any_event_matches(events, identity, order):
    """Order and repetition do not matter, and the highest event number is tracked."""
    shuffled = [*events, *events]
    order.shuffle(shuffled)
    revocations = RevocationList()
    for event in shuffled:
        revocations.add(event)
    marks = set(marks_of(identity))
    expected = any(
        (event.kind, event.key) in marks and identity.issued_us <= event.until_us
        for event in events
    )
    assert revocations.revoked(identity) is expected
    assert revocations.last == max((event.number for event in events), default=0)


@given(events=st.lists(EVENT, max_size=20), identity=IDENTITY, before=st.integers(0, 11))
def test_purging_old_events_does_not_affect_newer_tokens(events, identity, before):
    """Only events that affect no token issued after the cutoff are removed."""
    purged, unpurged = RevocationList(), RevocationList()
    for event in events:
        purged.add(event)
        unpurged.add(event)
    purged.purge_before(before)
    if identity.issued_us >= before:
        assert purged.revoked(identity) == unpurged.revoked(identity)


SEGMENT = st.text("ab*{}/.+x", max_size=6)
RULE = st.builds(AccessRule, st.just("object-store"), st.sampled_from(["GET", "PUT"]), SEGMENT)


@given(rules=st.lists(RULE, max_size=4), path=SEGMENT)
def test_access_rules_never_raise_and_match_literally(rules, path):
    """Patterns are literal except for `*`, `**` and `{name}`."""
    permits(rules, "object-store", "GET", path)
    plain = AccessRule("object-store", "GET", "/v1/AUTH_x/c.d+e")
    assert permits([plain], "object-store", "GET", "/v1/AUTH_x/c.d+e")
    assert not permits([plain], "object-store", "GET", "/v1/AUTH_x/cXd+e")
    assert not permits([plain], "object-store", "PUT", "/v1/AUTH_x/c.d+e")
    assert not permits([plain], "image", "GET", "/v1/AUTH_x/c.d+e")


def test_wildcards_of_access_rules():
    """`*` and `{name}` match one segment, and `**` matches any number."""
    single_segment = [AccessRule("s", "GET", "/v1/{account}/c/*")]
    assert permits(single_segment, "s", "GET", "/v1/AUTH_x/c/o")
    assert not permits(single_segment, "s", "GET", "/v1/AUTH_x/c/o/p")
    assert not permits(single_segment, "s", "GET", "/v1/a/b/c/o")
    any_depth = [AccessRule("s", "GET", "/v1/AUTH_x/**")]
    assert permits(any_depth, "s", "GET", "/v1/AUTH_x/c/o/p")
    assert not permits(any_depth, "s", "GET", "/v2/AUTH_x/c")
