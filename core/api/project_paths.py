"""Routes that are served both with and without a project ID, as in Nova and Cinder."""

from __future__ import annotations

from collections.abc import Iterable
from functools import wraps
from typing import Any, NamedTuple

from core.api.call import ApiRequest
from core.api.fault import Fault
from core.api.microversion import Version
from core.api.route import Handler, Route


class ProjectPaths(NamedTuple):
    """An API whose paths may have the token's project ID after `root`.

    Attributes:
        variable: The name of the path variable for the project ID.
        mismatch_message: The message of the fault for a project other than the token's.
        caller_variables: The attributes of the caller that policy rules can read as variables.
    """

    root: str
    variable: str
    mismatch_message: str
    caller_variables: tuple[str, ...] = ("project_id",)
    mismatch_status: int = 400

    def mount(self, routes: Iterable[Route], *, until: Version | None = None) -> list[Route]:
        """Return both forms of each route. They respond with 404 after microversion `until`."""
        return [
            route._replace(path=prefix + route.path, handler=self._checked(route.handler, until))
            for route in routes
            for prefix in (self.root, f"{self.root}/{{{self.variable}}}")
        ]

    def _checked(self, handler: Handler, until: Version | None) -> Handler:
        @wraps(handler)
        async def checked(call: ApiRequest) -> Any:
            token_project = call.identity.project_id
            url_project = call.variables.pop(self.variable, token_project)
            if token_project not in {url_project, url_project.replace("-", "")}:
                raise Fault(self.mismatch_status, self.mismatch_message)
            for name in self.caller_variables:
                call.variables[name] = getattr(call.identity, name)
            if until is not None and call.microversion > until:
                raise Fault(404, "The resource could not be found.")
            return await handler(call)

        return checked
