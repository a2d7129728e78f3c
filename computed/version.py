"""The supported microversion ranges of the Compute and Placement APIs. Pure."""

from __future__ import annotations

from core.api.microversion import Microversions

MICROVERSIONS = Microversions("compute", (2, 1), (2, 96))
PLACEMENT_MICROVERSIONS = Microversions("placement", (1, 0), (1, 29))
