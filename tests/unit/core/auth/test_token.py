"""Tests that bearer tokens round-trip and that invalid tokens are rejected."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from core.auth.identity import Identity
from core.auth.token import (
    METHODS,
    PREFIX,
    RECEIPT_PREFIX,
    TOKEN_CHARS_MAX,
    audit_text,
    decrypt_identity,
    encrypt_identity,
    key_of,
)
from core.errors import Refused

KEY, OTHER_KEY = key_of(b"k" * 32), key_of(b"o" * 32)
KEYS = {KEY.fingerprint: KEY}
NONCE = b"n" * 12
HEX = st.binary(min_size=16, max_size=16).map(bytes.hex)
NAME = st.text(max_size=20)
ID = st.one_of(HEX, st.text("abcdefgh-0123456789", min_size=1, max_size=64), st.just("default"))


@st.composite
def identities(draw):
    scope = draw(st.sampled_from(["", "project", "domain", "system"]))
    issued = draw(st.integers(0, 2**52))
    attributes = {
        "user_id": draw(ID),
        "user_name": draw(NAME),
        "user_domain_id": draw(ID),
        "roles": tuple(draw(st.lists(NAME, max_size=4))),
        "methods": tuple(m for m in METHODS if draw(st.booleans())),
        "issued_us": issued,
        "expires_us": issued + draw(st.integers(0, 2**45)),
        "audit_ids": tuple(audit_text(draw(st.binary(min_size=16, max_size=16))) for _ in range(2)),
        "trust_id": draw(st.one_of(st.just(""), HEX)),
        "trustor_id": draw(st.one_of(st.just(""), HEX)),
        "application_credential_id": draw(st.one_of(st.just(""), HEX)),
        "access_limited": draw(st.booleans()),
        "thumbprint": draw(NAME),
        "federation": draw(st.none() | st.tuples(NAME, NAME, st.lists(ID, max_size=3).map(tuple))),
    }
    if scope == "project":
        attributes |= {
            "project_id": draw(ID),
            "project_name": draw(NAME),
            "project_domain_id": draw(ID),
        }
    elif scope == "domain":
        attributes["domain_id"] = draw(ID)
    elif scope == "system":
        attributes["system"] = True
    return Identity(**attributes)


@given(identity=identities())
def test_token_round_trips_the_identity(identity):
    """The test covers every attribute that tokens carry."""
    assert decrypt_identity(KEYS, encrypt_identity(KEY, NONCE, identity)) == identity


@given(identity=identities(), at=st.integers(0, 10_000), letter=st.characters(codec="ascii"))
def test_modified_token_is_rejected(identity, at, letter):
    """The test changes any single character at any position."""
    token = encrypt_identity(KEY, NONCE, identity)
    at %= len(token)
    changed = token[:at] + letter + token[at + 1 :]
    if changed != token:
        with pytest.raises(Refused):
            decrypt_identity(KEYS, changed)


@given(
    junk=st.one_of(st.text(max_size=200), st.binary(max_size=200).map(lambda b: PREFIX + b.hex()))
)
def test_arbitrary_text_is_rejected(junk):
    """Invalid input raises Refused and never another error."""
    with pytest.raises(Refused):
        decrypt_identity(KEYS, junk)


def test_token_types_and_keys_are_not_interchangeable():
    """A receipt is not accepted as a token, and neither is another installation's token."""
    identity = Identity(user_id="u")
    receipt = encrypt_identity(KEY, NONCE, identity, RECEIPT_PREFIX)
    for bad in (
        receipt,
        PREFIX + receipt[len(RECEIPT_PREFIX) :],
        encrypt_identity(OTHER_KEY, NONCE, identity),
    ):
        with pytest.raises(Refused):
            decrypt_identity(KEYS, bad)
    assert decrypt_identity(KEYS, receipt, RECEIPT_PREFIX) == identity
    with pytest.raises(Refused, match="not a token"):
        decrypt_identity(KEYS, PREFIX + "A" * TOKEN_CHARS_MAX)


def test_typical_token_fits_easily_in_a_header():
    """Even an administrator's token, with five roles, has fewer than 330 characters."""
    roles = ("ResellerAdmin", "admin", "manager", "member", "reader")
    identity = Identity(
        user_id="a" * 32,
        user_name="somebody",
        user_domain_id="default",
        project_id="b" * 32,
        project_name="a project",
        project_domain_id="default",
        roles=roles,
        methods=("password", "token"),
        issued_us=1_800_000_000_000_000,
        expires_us=1_800_003_600_000_000,
        audit_ids=(audit_text(b"a" * 16), audit_text(b"b" * 16)),
    )
    assert len(encrypt_identity(KEY, NONCE, identity)) < 330
