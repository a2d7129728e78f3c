"""A domain with a manager, for tests of delegated administration."""

from __future__ import annotations

from typing import Any

from tests.support.services.identity_harness import IdentityHarness

PASSWORD = "a-password"


class Domain:
    """The default domain with a manager and one project."""

    def __init__(self, harness: IdentityHarness) -> None:
        self.harness = harness
        self.roles = {
            role["name"]: role["id"] for role in harness.admin("GET", "/v3/roles").body["roles"]
        }
        self.manager = self.user("manager")
        self.grant(f"domains/default/users/{self.manager}", "manager")
        login = harness.login("manager", PASSWORD, {"domain": {"id": "default"}})
        self.token = login.headers["x-subject-token"]
        self.project = harness.create("project", name="work")["id"]

    def user(self, name: str) -> str:
        return str(self.harness.create("user", name=name, password=PASSWORD)["id"])

    def group(self, name: str) -> str:
        return str(self.harness.create("group", name=name)["id"])

    def grant(self, where: str, role: str) -> None:
        assert self.harness.admin("PUT", f"/v3/{where}/roles/{self.roles[role]}").status == 204

    def __call__(self, method: str, path: str, body: Any = None) -> int:
        """Send a request as the manager and return its status."""
        return self.harness.call(method, f"/v3/{path}", body, token=self.token).status

    def changes(self, user: str) -> set[int]:
        """Try every change to a user, with deletion last, and return the set of statuses."""
        updates = (
            {"password": "taken-over"},
            {"options": {}},
            {"name": f"x{user}"},
            {"enabled": False},
        )
        statuses = {self("PATCH", f"users/{user}", {"user": update}) for update in updates}
        return statuses | {self("DELETE", f"users/{user}")}
