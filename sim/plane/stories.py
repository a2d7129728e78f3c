"""All scripted scenarios of the control plane simulator, by name."""

from __future__ import annotations

from sim.plane import evacuation_scenarios, migration_scenarios, scenarios

STORIES = {**scenarios.STORIES, **evacuation_scenarios.STORIES, **migration_scenarios.STORIES}
