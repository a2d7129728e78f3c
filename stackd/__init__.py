"""Orchestration: whole applications from one template, by Heat's API. `docs/guides/orchestration.md` says what it does, `docs/internals/services.md` how it is made."""
