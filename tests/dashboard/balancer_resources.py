"""Load balancers in the console harness, with a fake host that applies their changes."""

from __future__ import annotations

from ringstack.services.load_balancer.service import Service
from tests.dashboard.console_client import LoadedPage
from tests.support.services.balancer_host import FakeHost
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser
from tests.support.tls_certificates import self_signed


def apply_changes(harness: ConsoleHarness) -> None:
    """End the pending changes of all load balancers, as their hosts' reports would."""
    harness.run(FakeHost(harness.context.require(Service)).settle())


def change(harness: ConsoleHarness, user: ConsoleUser, path: str, **fields: str) -> LoadedPage:
    """Submit a form that must succeed, apply the change, and return the reloaded next page."""
    page = user.post(path, **fields)
    assert page.status == 200, page.main
    apply_changes(harness)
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
