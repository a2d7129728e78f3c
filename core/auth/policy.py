"""Policy enforcement with oslo.policy: defaults in code and overrides in YAML.

Operators override a rule in `DATA/policy/<service>.yaml`, which is reloaded when it changes. A rule
without a registered default is always denied, even if the file defines a rule named `default`.
"""

from __future__ import annotations

import ast
import logging
from collections.abc import Iterable, Mapping, MutableMapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

from oslo_config import cfg
from oslo_policy import _checks as checks
from oslo_policy import policy as oslo

from core.auth.identity import Identity

log = logging.getLogger("ringstack.policy")


# oslo.policy falls back to this rule for a missing one. No file can contain this name, so missing
# rules are denied.
NO_DEFAULT = "\0none"


class Rule(NamedTuple):
    """A rule's documented default: an oslo.policy check string and allowed token scopes.

    If the rule was renamed, an operator's override of `former_name` still applies to it.
    """

    name: str
    check: str
    scopes: tuple[str, ...] = ()
    former_name: str = ""


class Comparison(oslo.Check):
    """The oslo.policy check `attribute:%(target)s`, except that None does not equal None.

    oslo.policy compares values as strings, so a target without a domain would match a caller
    without a domain. `domain_id:%(target.domain_id)s` would then pass for project-scoped callers
    from any project.
    """

    @cached_property
    def _literal(self) -> str | None:
        """The left side's value if it is a constant, as in `'public':%(visibility)s`."""
        try:
            return str(ast.literal_eval(self.kind))
        except ValueError:
            return None

    def __call__(
        self, target: Mapping[str, Any], creds: Mapping[str, Any], *others: object, **more: object
    ) -> bool:
        """Return True if the credentials match the target."""
        del others, more
        try:
            expected = self.match % target
        except KeyError:
            return False
        if self._literal is not None:
            return bool(expected == self._literal)
        if "%(" in self.match and expected == "None":
            return False
        return _matches_at_path(creds, self.kind.split("."), expected)


def _matches_at_path(value: Any, path: list[str], expected: str) -> bool:
    """Return True if a value at a path in nested dicts and lists matches as a string."""
    if isinstance(value, list):
        return any(_matches_at_path(item, path, expected) for item in value)
    if not path:
        return str(value) == expected
    return (
        isinstance(value, Mapping)
        and path[0] in value
        and _matches_at_path(value[path[0]], path[1:], expected)
    )


oslo.register(None, Comparison)
# Disable extension checks. Otherwise parsing the first rule scans all installed packages, which
# takes much of a service's startup time. The scan would find `http:` and `https:`, which block each
# request on a remote server and are not allowed here.
checks.extension_checks = {}


def _check(
    rule: checks.BaseCheck,
    target: Mapping[str, Any],
    creds: MutableMapping[str, Any],
    enforcer: oslo.Enforcer,
    current_rule: str | None,
) -> bool:
    """Evaluate one check without oslo.policy's per-call signature inspection.

    All checks in use take four arguments.
    """
    return rule(target, creds, enforcer, current_rule)


checks._check = _check  # noqa: SLF001


class Enforcer(oslo.Enforcer):
    """An enforcer that reloads rules only when the file changes, not on every check."""

    def __init__(self, conf: cfg.ConfigOpts, overrides: Path, renamed: Mapping[str, str]) -> None:
        super().__init__(conf, policy_file=str(overrides), default_rule=NO_DEFAULT)
        self._renamed = renamed
        self._overrides = overrides
        self._loaded: tuple[int, int, int] | None = None

    def load_rules(self, force_reload: bool = False) -> None:  # noqa: FBT001, FBT002 - an override
        """Reload the rules if the overrides file has changed."""
        file_stamp = _stamp(self._overrides)
        if force_reload or self._loaded != file_stamp:
            super().load_rules(force_reload=True)
            self._loaded = file_stamp
            self._check_override_names()

    def _check_override_names(self) -> None:
        """Apply the overrides of renamed rules, and warn about overrides that have no effect."""
        words = {
            word.strip("()")
            for rule in self.file_rules.values()
            for word in str(rule.check).split()
        }
        for name in sorted(self.file_rules.keys() - self.registered_rules.keys()):
            new_name = self._renamed.get(name)
            if new_name and new_name not in self.file_rules:
                self.rules[new_name] = self.rules[name]
                log.warning("%s: rename the rule %s to %s", self._overrides, name, new_name)
            elif f"rule:{name}" not in words:
                log.warning("%s: the rule %s is unknown and has no effect", self._overrides, name)


def _stamp(path: Path) -> tuple[int, int, int]:
    """Return a file's inode, size and mtime, or zeros if it does not exist."""
    try:
        file_stat = path.stat()
    except FileNotFoundError:
        return 0, 0, 0
    return file_stat.st_ino, file_stat.st_size, file_stat.st_mtime_ns


class PolicyFile(NamedTuple):
    """Default policy rules, and the name of the operator's file that overrides them."""

    name: str
    rules: Sequence[Rule]


class Policy:
    """The policy rules of one service."""

    def __init__(self, rules: Iterable[Rule], overrides: Path) -> None:
        conf = cfg.ConfigOpts()
        conf([], project="ringstack", default_config_files=[], default_config_dirs=[])
        rules = tuple(rules)
        renamed = {rule.former_name: rule.name for rule in rules if rule.former_name}
        self._enforcer = Enforcer(conf, overrides, renamed)
        conf.set_override("policy_dirs", [], group="oslo_policy")
        self.names: frozenset[str] = frozenset()
        defaults = [oslo.RuleDefault(r.name, r.check, scope_types=list(r.scopes)) for r in rules]
        # Avoid `register_defaults`, whose deep copies take longer than the rest of the setup.
        self._enforcer.registered_rules = {default.name: default for default in defaults}
        self.names = frozenset(self._enforcer.registered_rules)
        assert len(self.names) == len(defaults), "duplicate rule name"
        # Parse now, so that a broken file fails at startup instead of during a request.
        self._enforcer.load_rules()

    def allows(self, rule: str, identity: Identity, target: Mapping[str, Any]) -> bool:
        """Return True if the identity passes a rule.

        `target` supplies the rule's `%(…)s` values, with nested dicts flattened to dotted keys.
        """
        if rule not in self.names:
            log.error("the policy rule %s is not known, so access is denied", rule)
            return False
        return bool(
            self._enforcer.enforce(rule, flatten(target), identity.credentials(), do_raise=False)
        )


def is_valid_check(check: str | list[Any]) -> bool:
    """Return True if oslo.policy can parse a rule. It replaces any invalid part with `!`."""
    rules: dict[str, Any] = {"rule": check}
    try:
        parsed = oslo.Rules.from_dict(rules)["rule"]
    except (AttributeError, TypeError, ValueError):
        return False
    return isinstance(parsed, checks.BaseCheck) and str(parsed).count("!") <= str(check).count("!")


def flatten(target: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Flatten nested dicts, so that `{"user": {"id": 1}}` becomes `{"user.id": 1}`."""
    flattened: dict[str, Any] = {}
    for name, value in target.items():
        # Testing for `Mapping` is slow, and most values are strings.
        if type(value) is not str and isinstance(value, Mapping):
            flattened.update(flatten(value, f"{prefix}{name}."))
        else:
            flattened[prefix + name] = value
    return flattened
