"""The collection that all tables of orchestration are in."""

from __future__ import annotations

from core.sql.columns import new_metadata

metadata = new_metadata()
