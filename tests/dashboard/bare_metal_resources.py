"""Bare-metal nodes for the console's tests and gallery."""

from __future__ import annotations

from collections.abc import Callable


def enroll_node(post: Callable[..., object], name: str, number: int, label: str = "small") -> None:
    """Enroll a node through the console. Its controller is never contacted."""
    post(
        "/console/machines",
        name=name,
        resource_class=label,
        mac=f"52:54:00:12:34:{number:02x}",
        driver="redfish",
        address=f"https://192.0.2.{number}",
        username=label,
        password="controller-secret",
    )
