"""The loop that completes the operations on instances and backups."""

from __future__ import annotations

from databased.service import Service


async def reconcile_forever(service: Service) -> None:
    """Reconcile instances and backups until cancelled."""
    raise NotImplementedError
