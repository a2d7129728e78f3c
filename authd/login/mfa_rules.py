"""Multi-factor authentication rules: the method combinations that a user needs. Pure.

The user option `multi_factor_auth_rules` is a list of lists of methods. Passing all methods of one
list is sufficient.

Unknown methods are removed from a rule, and a rule left empty is ignored (Identity API,
"Multi-Factor Authentication"). Rules can therefore only add requirements, and a typing error cannot
lock all users out.
"""

from __future__ import annotations

from collections.abc import Collection

from authd.tables.user import UserOptions

METHODS = frozenset({"password", "token", "totp", "application_credential", "mapped"})
SIGNATURE_METHODS = frozenset({"ec2credential", "s3"})  # The methods of access key signatures.


def rules_of(options: UserOptions) -> list[frozenset[str]]:
    """Return a user's MFA rules, each a set of required methods, or [] if MFA is disabled.

    Unsupported methods are dropped, and so are rules that are then empty.
    """
    if options.get("multi_factor_auth_enabled") is not True:
        return []
    rules = options.get("multi_factor_auth_rules") or []
    valid_rules = [frozenset(method for method in rule if method in METHODS) for rule in rules]
    return [rule for rule in valid_rules if rule]


def satisfies_any_rule(rules: Collection[frozenset[str]], passed_methods: Collection[str]) -> bool:
    """Return True if the methods satisfy a rule, or if there are no rules."""
    return not rules or any(rule.issubset(passed_methods) for rule in rules)


def is_satisfied(options: UserOptions, passed_methods: Collection[str]) -> bool:
    """Return True if the methods that a login passed satisfy the user's MFA options.

    A request signed with an access key always satisfies them, because the user needed a complete
    login to create that key.
    """
    return not SIGNATURE_METHODS.isdisjoint(passed_methods) or satisfies_any_rule(
        rules_of(options), passed_methods
    )


def format_rules(rules: Collection[frozenset[str]]) -> list[list[str]]:
    """Return the required method combinations in the format of a receipt."""
    return sorted(sorted(rule) for rule in rules)
