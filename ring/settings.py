"""Ring settings: part power, hash seed, index replica count and overload. Pure.

Part power and seed can never change, because every key would move. The number of index replicas can
only grow. Overload can change freely.
"""

from __future__ import annotations

from dataclasses import dataclass

from core.errors import Refused
from ring.policy import WIDTH_MAX

PART_POWER_DEFAULT = 15  # Gives each of 1,200 devices 82 partitions of a three-replica table.
PART_POWER_MAX = 24
SEED_MAX = 2**64 - 1
OVERLOAD_MAX = 1e6


@dataclass(frozen=True, slots=True)
class Settings:
    """Ring settings, validated on construction.

    Attributes:
        part_power: The ring has 2^part_power partitions.
        seed: Salt for the key hash.
        index_replicas: Number of devices that store each register.
        overload: How far a device may exceed its weight's share to keep replicas apart (0.1 is
            10%). None means no limit.

    Raises:
        Refused: "InvalidSettings" if a field is out of range.
    """

    part_power: int
    seed: int
    index_replicas: int = 3
    overload: float | None = None

    def __post_init__(self) -> None:
        _require(
            0 <= self.part_power <= PART_POWER_MAX,
            f"part power {self.part_power} must be between 0 and {PART_POWER_MAX}",
        )
        _require(0 <= self.seed <= SEED_MAX, f"seed {self.seed} is not a 64-bit number")
        _require(
            0 < self.index_replicas <= WIDTH_MAX,
            f"the number of index replicas ({self.index_replicas}) must be between 1 and "
            f"{WIDTH_MAX}",
        )
        _require(
            self.overload is None or 0 <= self.overload <= OVERLOAD_MAX,
            f"overload {self.overload} is not a number from 0 to {OVERLOAD_MAX:g}",
        )

    @property
    def part_count(self) -> int:
        """Number of partitions in each table."""
        return 1 << self.part_power


def _require(condition: bool, message: str) -> None:  # noqa: FBT001
    if not condition:
        raise Refused("InvalidSettings", message)
