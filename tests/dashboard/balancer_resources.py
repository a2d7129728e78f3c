"""Load balancers in the console harness, which has no host that applies their changes."""

from __future__ import annotations

import sqlalchemy as sa

from balancerd.db.provisioning import finish_change
from balancerd.service import Service
from balancerd.tables.tree import loadbalancer
from core.sql import rows
from tests.dashboard.console_client import LoadedPage
from tests.support.console_harness import ConsoleHarness, ConsoleUser
from tests.support.tls_certificates import self_signed


def apply_changes(site: ConsoleHarness) -> None:
    """End the pending changes of all load balancers, as their hosts' reports would."""
    service = site.context.require(Service)

    async def finish() -> None:
        async with site.database.write() as db:
            for balancer in await rows.fetch_all(db, sa.select(loadbalancer)):
                await finish_change(db, service, balancer)

    site.run(finish())


def change(site: ConsoleHarness, user: ConsoleUser, path: str, **fields: str) -> LoadedPage:
    """Submit a form that must succeed, apply the change, and return the reloaded next page."""
    page = user.post(path, **fields)
    assert page.status == 200, page.main
    apply_changes(site)
    return user.get(page.path)


def upload_certificate(user: ConsoleUser, name: str) -> str:
    """Upload a new certificate, and return its reference."""
    certificate = self_signed(name)
    files = [
        ("chain", "chain.pem", certificate.chain.encode()),
        ("private_key", "key.pem", certificate.key.encode()),
    ]
    page = user.post_files("/console/certificates", files, name=name)
    [reference] = page.values(f"//button[@aria-label='Delete {name}']/@value")
    return reference
