"""Registry of all compute job handlers, keyed by job kind."""

from __future__ import annotations

from computed.jobs import (
    build,
    hotplug,
    images,
    live_migration,
    move,
    power,
    reimage,
    rescue_rebuild,
)

HANDLERS = {
    **build.HANDLERS,
    **power.HANDLERS,
    **rescue_rebuild.HANDLERS,
    **move.HANDLERS,
    **live_migration.HANDLERS,
    **images.HANDLERS,
    **hotplug.HANDLERS,
    **reimage.HANDLERS,
}
