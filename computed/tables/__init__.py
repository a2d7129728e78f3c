"""SQL tables of the compute service, grouped by resource.

Importing this package registers all of them.
"""

from __future__ import annotations

from computed.tables import flavor, host, job, provider, server
from computed.tables.metadata import metadata

__all__ = ["flavor", "host", "job", "metadata", "provider", "server"]
