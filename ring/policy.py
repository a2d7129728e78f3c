"""Storage policies: replication, or erasure coding with k+m fragments. Pure.

This module only defines and validates the fields; the store implements the codecs. The ring needs
only `width`, the number of devices that hold one blob. Policies of equal width share one placement
table. Every `Policy` is validated on construction.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from core.errors import Refused

WIDTH_MAX = 32
POLICIES_MAX = 64
KINDS = ("replicated", "erasure")

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}\Z")


@dataclass(frozen=True, slots=True)
class Policy:
    """Storage policy, either replicated or erasure-coded.

    - For kind "replicated", `replicas` is 1 to 32, and `data`, `parity` and `codec` are unset.
    - For kind "erasure", `data` (k) and `parity` (m) are at least 1 each and at most 32 together.
      `codec` names the implementation ("isa_l_rs_cauchy", "zfec"), and `replicas` is unset.

    Raises:
        Refused: "InvalidPolicy" if a field is out of range.
    """

    id: int
    name: str
    kind: str
    replicas: int = 0
    data: int = 0
    parity: int = 0
    codec: str = ""
    is_default: bool = False
    aliases: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        _require(
            _is_number(self.id) and self.id <= 65_535,
            f"policy id {self.id!r} is not a number from 0 to 65535",
        )
        prefix = f"policy {self.id}: "
        for name in (self.name, *self.aliases):
            _require(
                isinstance(name, str) and _NAME.match(name) is not None,
                prefix + f"name {name!r} is not 1 to 64 letters, digits, '.', '_' or '-'",
            )
        _require(
            self.kind in KINDS, prefix + f"kind {self.kind!r} must be one of {', '.join(KINDS)}"
        )
        numbers = (self.replicas, self.data, self.parity)
        _require(
            all(map(_is_number, numbers)), prefix + f"{numbers!r} are not non-negative integers"
        )
        if self.kind == "replicated":
            self._check_replicated(prefix)
        else:
            self._check_erasure(prefix)

    def _check_replicated(self, prefix: str) -> None:
        _require(
            1 <= self.replicas <= WIDTH_MAX,
            prefix + f"invalid replica count {self.replicas}; a policy must have 1 to {WIDTH_MAX}",
        )
        _require(
            not (self.data or self.parity or self.codec),
            prefix + "a replicated policy cannot have data fragments, parity fragments or a codec",
        )

    def _check_erasure(self, prefix: str) -> None:
        _require(
            self.data >= 1 and self.parity >= 1 and self.data + self.parity <= WIDTH_MAX,
            prefix
            + (
                f"invalid fragment counts {self.data}+{self.parity}; each must be at least 1 "
                f"and the total at most {WIDTH_MAX}"
            ),
        )
        _require(self.replicas == 0, prefix + "an erasure-coded policy cannot have a replica count")
        _require(
            _NAME.match(self.codec) is not None,
            prefix + f"codec {self.codec!r} is not a valid name",
        )

    @property
    def width(self) -> int:
        """Number of devices that hold one blob: the replica count, or k+m."""
        return self.replicas or self.data + self.parity


def check_policies(policies: tuple[Policy, ...]) -> None:
    """Raise Refused unless the policies form a valid set.

    There must be 1 to POLICIES_MAX policies with unique IDs, unique names (ignoring case) and
    exactly one default.
    """
    _require(
        0 < len(policies) <= POLICIES_MAX,
        f"invalid number of policies ({len(policies)}); a ring must have 1 to {POLICIES_MAX}",
    )
    ids = [policy.id for policy in policies]
    _require(len(set(ids)) == len(ids), "two policies have the same id")
    names = [name.lower() for policy in policies for name in (policy.name, *policy.aliases)]
    _require(len(set(names)) == len(names), "two policies share a name or an alias")
    defaults = sum(policy.is_default for policy in policies)
    _require(defaults == 1, f"{defaults} policies are marked as the default; exactly one must be")


def _is_number(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value >= 0


def _require(condition: bool, message: str) -> None:  # noqa: FBT001
    if not condition:
        raise Refused("InvalidPolicy", message)
