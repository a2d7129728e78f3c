"""Rules of multi-factor authentication: which methods together are enough for a user. Pure.

A user's option `multi_factor_auth_rules` is a list of lists of methods; one list shown in full is enough. Methods
that do not exist are taken out of a rule, and a rule without any left does not count (Identity API, "Multi-Factor
Authentication"): rules can demand more, and a typing error cannot lock everybody out.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

METHODS = frozenset({"password", "token", "totp", "application_credential", "mapped"})
SIGNED = frozenset({"ec2credential", "s3"})  # what an access key makes


def rules_of(options: Mapping[str, Any]) -> list[frozenset[str]]:
    """The rules that count for a user; none when the option is off."""
    if options.get("multi_factor_auth_enabled") is not True:
        return []
    rules = options.get("multi_factor_auth_rules") or []
    known = [frozenset(method for method in rule if method in METHODS) for rule in rules]
    return [rule for rule in known if rule]


def enough(rules: Collection[frozenset[str]], shown: Collection[str]) -> bool:
    """Whether the methods shown satisfy a rule (or there is none)."""
    return not rules or any(rule.issubset(shown) for rule in rules)


def satisfied(options: Mapping[str, Any], shown: Collection[str]) -> bool:
    """Whether a log-in of a user with these options is complete. A signature is: its key was given to somebody whose log-in was."""
    return not SIGNED.isdisjoint(shown) or enough(rules_of(options), shown)


def missing(rules: Collection[frozenset[str]]) -> list[list[str]]:
    """What is required, as a receipt tells it."""
    return sorted(sorted(rule) for rule in rules)
