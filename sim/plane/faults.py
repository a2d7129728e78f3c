"""Fault kinds and rates for a control plane run. Pure.

Each seed enables about half of the fault kinds.
"""

from __future__ import annotations

import random
from typing import NamedTuple

from sim import faults as network


class Faults(NamedTuple):
    """Fault settings.

    Rates are per-call probabilities and times are seconds.

    All zeros means no faults. With `refuse`, storage or a host does not respond. With `silent`, it
    does the work but the response is lost. With `late`, the call takes up to 40 s.
    """

    network: network.Faults = network.Faults(fragment_rate=0.0)
    refuse: float = 0.0
    silent: float = 0.0
    late: float = 0.0
    kill_every_s: float = 0.0
    freeze_every_s: float = 0.0
    clock_every_s: float = 0.0


def swarm(rng: random.Random) -> Faults:
    """Draw the fault settings for a seed."""

    def draw_or_zero(probability: float, low: float, high: float) -> float:
        drawn = low + (high - low) * rng.random()
        return drawn if rng.random() < probability else 0.0

    network_faults = network.Faults(
        fragment_rate=0.0,
        spike_rate=draw_or_zero(0.5, 0.0005, 0.01),
        spike_s=25.0,
        reset_rate=draw_or_zero(0.5, 0.0005, 0.01),
    )
    return Faults(
        network_faults,
        refuse=draw_or_zero(0.5, 0.001, 0.03),
        silent=draw_or_zero(0.5, 0.001, 0.03),
        late=draw_or_zero(0.5, 0.005, 0.05),
        kill_every_s=draw_or_zero(0.6, 2, 20),
        freeze_every_s=draw_or_zero(0.4, 5, 40),
        clock_every_s=draw_or_zero(0.4, 5, 40),
    )


def describe(faults: Faults) -> str:
    """Format the enabled faults as readable text."""
    settings = {**faults._asdict(), **faults.network._asdict()}
    enabled = (
        f"{name} {value:.3g}" for name, value in settings.items() if name != "network" and value
    )
    return ", ".join(enabled)
