"""Swarm testing options: the fault kinds and rates for each seed. Pure.

Each seed enables or disables each kind of fault and draws its rates. Rare combinations therefore
occur far more often than with one fixed mix.
"""

from __future__ import annotations

import random
from typing import NamedTuple


class Faults(NamedTuple):
    """Fault settings. Rates are probabilities and times are seconds."""

    latency_s: float = 0.0005
    spike_rate: float = 0.0
    spike_s: float = 0.0
    loss_rate: float = 0.0
    retransmit_s: float = 0.2
    reset_rate: float = 0.0
    fragment_rate: float = 0.1
    disk_s: float = 0.001
    disk_spike_rate: float = 0.0
    skew_s: float = 0.0
    crash_every_s: float = 0.0
    power_loss_rate: float = 0.0
    proxy_crash_every_s: float = 0.0
    partition_every_s: float = 0.0
    one_way_rate: float = 0.0
    slow_node_rate: float = 0.0
    ring_every_s: float = 0.0
    rot_every_s: float = 0.0
    wipe_after_s: float = 0.0  # One device loses all of its data, once.
    full_every_s: float = 0.0
    # Fraction of corruptions that hit anywhere, including whole sectors, instead of one bit in a
    # body.
    wild_rot_rate: float = 0.0
    write_error_every_s: float = (
        0.0  # A disk temporarily fails writes and loses the data in flight.
    )
    # A disk is unplugged from its running process and later returns.
    unplug_every_s: float = 0.0
    older_copy_after_s: float = 0.0  # The failing disk is restored from an older copy.
    clock_jump_every_s: float = 0.0  # A clock is briefly wrong by years.
    devices_each: int = 1  # Devices per process.
    processes_each: int = 1  # Processes per machine.
    compact_every_s: float = 0.0  # Not a fault. At 0, logs are never compacted.


def loses_records(faults: Faults) -> bool:
    """Return True if a disk may lose acknowledged records. At most one disk does."""
    return bool(faults.rot_every_s or faults.wipe_after_s or faults.older_copy_after_s)


def no_faults() -> Faults:
    """Return settings without any faults."""
    return Faults()


def swarm(rng: random.Random) -> Faults:
    """Draw the fault settings for a seed."""

    def maybe(probability: float, low: float, high: float) -> float:
        drawn = low + (high - low) * rng.random()
        return drawn if rng.random() < probability else 0.0

    drawn = Faults(
        latency_s=0.0002 + 0.002 * rng.random(),
        spike_rate=maybe(0.6, 0.01, 0.15),
        spike_s=maybe(0.8, 0.01, 0.3),
        loss_rate=maybe(0.5, 0.001, 0.03),
        retransmit_s=0.2,
        reset_rate=maybe(0.4, 0.0005, 0.01),
        fragment_rate=maybe(0.5, 0.05, 0.5),
        disk_s=0.0005 + 0.004 * rng.random(),
        disk_spike_rate=maybe(0.4, 0.01, 0.1),
        skew_s=maybe(0.5, 0.01, 30.0),
        crash_every_s=maybe(0.7, 0.15, 2.0),
        power_loss_rate=maybe(0.5, 0.1, 0.6),
        proxy_crash_every_s=maybe(0.4, 0.3, 3.0),
        partition_every_s=maybe(0.5, 0.3, 3.0),
        one_way_rate=maybe(0.5, 0.2, 0.8),
        slow_node_rate=maybe(0.3, 0.2, 0.8),
        ring_every_s=maybe(0.5, 0.2, 1.5),
        rot_every_s=maybe(0.4, 0.05, 0.5),
        wipe_after_s=maybe(0.2, 0.2, 1.5),
        full_every_s=maybe(0.3, 0.3, 2.0),
        wild_rot_rate=maybe(0.5, 0.1, 0.8),
        write_error_every_s=maybe(0.3, 0.3, 2.0),
        unplug_every_s=maybe(0.3, 0.3, 2.0),
        older_copy_after_s=maybe(0.2, 0.3, 1.5),
        clock_jump_every_s=maybe(0.2, 0.3, 2.0),
        devices_each=rng.choice((1, 1, 2)),
        processes_each=rng.choice((1, 1, 2)),
    )
    # Allow only one kind of data loss, and enable ring changes so that the device can be replaced.
    if drawn.wipe_after_s:
        return drawn._replace(
            rot_every_s=0.0, older_copy_after_s=0.0, ring_every_s=drawn.ring_every_s or 1.0
        )
    return drawn
