"""The only table of the queue service. Queues and messages are on the ring."""

from __future__ import annotations

from typing import TypedDict

from core.sql.table import Id, define_table, new_metadata


class DeletedProjectRow(TypedDict):
    """A deleted project whose queues and topics have not been deleted yet."""

    id: Id


metadata = new_metadata()
deleted_project = define_table("messaging_deleted_project", metadata, DeletedProjectRow)
