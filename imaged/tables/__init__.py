"""SQL tables of the image service. Importing this package registers all of them."""

from __future__ import annotations

from imaged.tables import deleted_id, image, job, member, metadef, task
from imaged.tables.metadata import metadata

__all__ = ["deleted_id", "image", "job", "member", "metadata", "metadef", "task"]
