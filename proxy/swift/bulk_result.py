"""The running result of a bulk request: counts, failures and the failure limit. Pure."""

from __future__ import annotations

from typing import Any

from core.errors import RingstackError
from proxy.swift.protocol.errors import status_line, status_of
from proxy.swift.protocol.names import quoted
from proxy.swift.report import Report


class BulkResult:
    """The progress of a bulk request."""

    def __init__(self, failures_max: int) -> None:
        self.deleted = 0
        self.missing = 0
        self.errors: list[tuple[str, str]] = []
        self.error_status = 400
        self._failures_max = failures_max

    def fail(self, name: str, error: RingstackError) -> None:
        """Record a failure for a name."""
        status = status_of(error)
        if status >= 500:
            self.error_status = 502
        self.errors.append((quoted(name), status_line(status)))

    @property
    def is_at_failure_limit(self) -> bool:
        """Whether the failure limit has been reached."""
        return len(self.errors) >= self._failures_max

    def delete_report(self) -> Report:
        """Return the report for a bulk deletion."""
        fields: dict[str, Any] = {
            "Number Deleted": self.deleted,
            "Number Not Found": self.missing,
            "Response Body": "",
            "Response Status": status_line(200),
        }
        if self.is_at_failure_limit:
            fields["Response Status"] = status_line(400)
            fields["Response Body"] = "Max delete failures exceeded"
        elif self.errors:
            fields["Response Status"] = status_line(self.error_status)
        elif not (self.deleted or self.missing):
            fields["Response Status"] = status_line(400)
            fields["Response Body"] = "Invalid bulk delete."
        return fields, self.errors
