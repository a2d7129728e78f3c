"""Tests of SNS filter policies, with the examples of the SNS Developer Guide."""

from __future__ import annotations

import json

import pytest

from core.api.query_protocol import QueryFault
from ringstack.services.queues.sns import filter_policy

ABSENT = object()


def matches(policy, document) -> bool:
    pattern = filter_policy.parse(json.dumps(policy), on_body=True)
    return filter_policy.matches(pattern, document, filter_policy.Budget())


@pytest.mark.parametrize(
    ("rules", "accepted", "rejected"),
    [
        (["a", "b"], ["a", ["x", "b"], [["a"]]], ["A", 1, ABSENT, [], {"a": 1}]),
        ([1, None], [1, 1.0, None], [True, "1", ABSENT]),
        ([100.123456789], [100.1234567], [100.12347]),
        ([{"numeric": ["<=", 0.3]}], [0.1 + 0.2], [0.30001]),
        ([False], [False], [0, None]),
        ([{"prefix": "a*"}], ["a*b"], ["ab", 1]),
        ([{"suffix": ".png"}], ["x.png"], ["x.png2"]),
        ([{"equals-ignore-case": "Tennis"}], ["teNNis"], ["tennis2"]),
        ([{"wildcard": "ab*b*ba"}], ["abbba", "ab-b-ba"], ["abba", "aba", "abbbax"]),
        ([{"anything-but": ["a", 5]}], ["b", 6, ["a", "b"]], ["a", 5.0, ["a"], ABSENT]),
        ([{"anything-but": {"prefix": "order-"}}], ["x"], ["order-1"]),
        ([{"anything-but": {"suffix": "ball"}}], ["hockey"], ["baseball"]),
        ([{"numeric": [">", 0, "<=", 150]}], [0.5, 150], [0, 151, "5", True]),
        ([{"numeric": ["=", 301.5]}], [3.015e2], [301]),
        ([{"cidr": "10.0.0.0/24"}], ["10.0.0.255"], ["10.0.1.0", "::1", "x", 167772161]),
        ([{"exists": True}], ["a", 0, False], ["", None, [], ABSENT, {"nested": 1}]),
        ([{"exists": False}, "a"], [ABSENT, "a"], ["b", None]),
    ],
)
def test_operators(rules, accepted, rejected):
    for value in [*accepted, *rejected]:
        document = {"other": 1} if value is ABSENT else {"key": value}
        expected = any(value is candidate for candidate in accepted)
        assert matches({"key": rules}, document) == expected, value


def test_nested_keys_and_alternatives():
    policy = {"source": ["s"], "$or": [{"a": {"b": [1], "c": [2]}}, {"d": [3]}]}
    assert matches(policy, {"source": "s", "d": 3})
    assert matches(policy, {"source": "s", "a": [{"b": 0}, {"b": 1, "c": 2}]})
    assert not matches(policy, {"source": "s", "a": [{"b": 1}, {"c": 2}]})
    assert not matches(policy, {"d": 3})
    assert matches({"a": {"b": [{"exists": False}]}}, {"x": 1})
    assert not any(matches({"a": [{"exists": False}]}, document) for document in ({}, None, [1]))


def spellings(value):
    return [
        {"a.b.c": value},
        {"a": {"b.c": value}},
        {"a.b": {"c": value}},
        {"a": {"b": {"c": value}}},
    ]


@pytest.mark.parametrize("spelling", range(4))
def test_a_dotted_key_names_a_nested_member(spelling):
    for document in spellings("x"):
        for rules, expected in [(["x"], True), (["y"], False), ([{"exists": False}], False)]:
            policy = spellings(rules)[spelling]
            assert matches(policy, document) == expected
            assert matches({"$or": [{"z": [1]}, policy]}, document) == expected


def test_dotted_keys_combine_with_objects_and_arrays():
    policy = {"a.b": [1], "a": {"c": [2]}}
    assert matches(policy, {"a": {"b": 1}, "a.c": 2})
    assert matches(policy, {"a": [{"b": 0}, {"b": 1}], "a.c": 2})
    assert not matches(policy, {"a": [{"b": 1}, {"c": 2}]})
    long_key = "a." * 50_000
    assert matches({long_key: [1]}, {long_key: 1})


@pytest.mark.parametrize(
    ("policy", "reason"),
    [
        ([], "failed to parse"),
        ({"a": "b"}, "must be an object or an array"),
        ({"a": []}, "Empty arrays"),
        ({"a": [["b"]]}, "Match value must be"),
        ({"a": [{"regex": "b"}]}, "Unrecognized match type regex"),
        ({"a": [{"prefix": "b", "suffix": "c"}]}, "Only one key"),
        ({"a": [{"exists": "no"}]}, "true or false"),
        ({"a": [{"numeric": [">", 2, "<", 1]}]}, "Bottom must be less"),
        ({"a": [{"numeric": [">"]}]}, "must be numeric"),
        ({"a": [{"numeric": [[], 1]}]}, "Unrecognized numeric"),
        ({"a": [{"anything-but": [{}]}]}, "Inside anything but"),
        ({"a": [{"cidr": "10.0.0/8"}]}, "Nonstandard"),
        ({"a": [{"wildcard": "*a*b*c*"}]}, "wildcards"),
        ({key: ["x"] for key in "abcdef"}, "more than 5 keys"),
        ({"a": list(range(13)), "b": list(range(12))}, "too complex"),
        (json.loads('{"a":' * 40 + "[1]" + "}" * 40), "too complex"),
    ],
)
def test_invalid_policies(policy, reason):
    with pytest.raises(QueryFault, match=reason):
        matches(policy, {})


def test_the_cost_of_filtering_is_bounded():
    with pytest.raises(QueryFault, match="too many values"):
        matches({"a": [{"wildcard": f"*{n}*"} for n in range(150)]}, {"a": ["x" * 200_000] * 10})
