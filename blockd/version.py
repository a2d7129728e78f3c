"""The supported microversions of the Block Storage API. Pure."""

from __future__ import annotations

from core.api.microversion import Microversions

MICROVERSIONS = Microversions("volume", (3, 0), (3, 71))
