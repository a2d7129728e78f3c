"""Policy: oslo.policy with defaults in code, overrides in a YAML file, and no as the answer to the unknown.

Operators override a rule by writing it in `DATA/policy/<service>.yaml`; the file is read again when it
changes. A rule that no default names is refused, whatever the file says about a rule called `default`.
"""

from __future__ import annotations

import ast
import logging
from collections.abc import Iterable, Mapping, MutableMapping
from pathlib import Path
from typing import Any, NamedTuple

from oslo_config import cfg
from oslo_policy import _checks as checks
from oslo_policy import policy as oslo

from core.auth.identity import Identity

log = logging.getLogger("ringstack.policy")


# oslo.policy takes this rule for one that is missing. No file can hold this name, so missing is denied.
NO_DEFAULT = "\0none"


class Rule(NamedTuple):
    """A rule's documented default: oslo.policy's check string, and the scopes a token may have."""

    name: str
    check: str
    scopes: tuple[str, ...] = ()


class Comparison(oslo.Check):
    """`attribute:%(target)s`, as oslo.policy means it, except that two missing values are not equal.

    oslo.policy compares texts, so a target without a domain (None) would equal a caller without one, and
    `domain_id:%(target.domain_id)s` would let every project's reader in.
    """

    def __call__(
        self, target: Mapping[str, Any], creds: Mapping[str, Any], *others: object, **more: object
    ) -> bool:
        """Whether it holds."""
        del others, more
        try:
            wanted = self.match % target
        except KeyError:
            return False
        try:
            return bool(wanted == str(ast.literal_eval(self.kind)))
        except ValueError:
            pass
        if "%(" in self.match and wanted == "None":
            return False
        return _holds(creds, self.kind.split("."), wanted)


def _holds(value: Any, path: list[str], wanted: str) -> bool:
    """Whether something at a path of nested dictionaries and lists reads like `wanted`."""
    if isinstance(value, list):
        return any(_holds(item, path, wanted) for item in value)
    if not path:
        return str(value) == wanted
    return (
        isinstance(value, Mapping) and path[0] in value and _holds(value[path[0]], path[1:], wanted)
    )


oslo.register(None, Comparison)
# Otherwise the first rule searches all installed packages for kinds of checks, which is a good part of a service's start. It
# would find `http:` and `https:`, which hold up every request until another server answers: here they are refused.
checks.extension_checks = {}


def _check(
    rule: checks.BaseCheck,
    target: Mapping[str, Any],
    creds: MutableMapping[str, Any],
    enforcer: oslo.Enforcer,
    current_rule: str | None,
) -> bool:
    """Ask one check. oslo.policy's own finds out each time how many arguments it takes: all that there are take four."""
    return rule(target, creds, enforcer, current_rule)


checks._check = _check  # noqa: SLF001


class Enforcer(oslo.Enforcer):
    """Goes through all rules again when their file has changed, not at each question."""

    def __init__(self, conf: cfg.ConfigOpts, overrides: Path) -> None:
        super().__init__(conf, policy_file=str(overrides), default_rule=NO_DEFAULT)
        self._overrides = overrides
        self._loaded: tuple[int, int, int] | None = None

    def load_rules(self, force_reload: bool = False) -> None:  # noqa: FBT001, FBT002 - as it is called
        """Be up to date with the file."""
        found = _stamp(self._overrides)
        if force_reload or self._loaded != found:
            super().load_rules(force_reload=True)
            self._loaded = found


def _stamp(path: Path) -> tuple[int, int, int]:
    """What changes with a file's content; zeros while there is none."""
    try:
        found = path.stat()
    except FileNotFoundError:
        return 0, 0, 0
    return found.st_ino, found.st_size, found.st_mtime_ns


class Policy:
    """The rules of one service."""

    def __init__(self, rules: Iterable[Rule], overrides: Path) -> None:
        conf = cfg.ConfigOpts()
        conf([], project="ringstack", default_config_files=[], default_config_dirs=[])
        self._enforcer = Enforcer(conf, overrides)
        conf.set_override("policy_dirs", [], group="oslo_policy")
        self.names: frozenset[str] = frozenset()
        defaults = [oslo.RuleDefault(r.name, r.check, scope_types=list(r.scopes)) for r in rules]
        # `register_defaults` would copy each of them deeply, which takes longer than all the rest
        self._enforcer.registered_rules = {default.name: default for default in defaults}
        self.names = frozenset(self._enforcer.registered_rules)
        assert len(self.names) == len(defaults), "a rule is named twice"
        # parsed once now: a broken file stops the start instead of a request
        self._enforcer.load_rules()

    def allows(self, rule: str, identity: Identity, target: Mapping[str, Any]) -> bool:
        """Whether a caller may; `target` is what the rule's `%(…)s` are about, nested dictionaries flattened."""
        if rule not in self.names:
            log.error("the policy rule %s is not known, so it denies", rule)
            return False
        return bool(
            self._enforcer.enforce(rule, flat(target), identity.credentials(), do_raise=False)
        )


def flat(target: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """`{"user": {"id": 1}}` as `{"user.id": 1}`."""
    found: dict[str, Any] = {}
    for name, value in target.items():
        if isinstance(value, Mapping):
            found.update(flat(value, f"{prefix}{name}."))
        else:
            found[prefix + name] = value
    return found
