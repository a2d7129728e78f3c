"""The viewports and sample bucket of the browser tests."""

from __future__ import annotations

from typing import Any

VIEWPORTS = [(320, "light"), (320, "dark"), (1024, "dark"), (1600, "light")]


def create_bucket(page: Any, name: str) -> None:
    """Create a bucket through the form."""
    page.get_by_role("link", name="Buckets").first.click()
    page.get_by_label("Bucket name").fill(name)
    page.get_by_role("button", name="Create bucket").click()
    page.wait_for_url(f"**/bucket/{name}")
