"""Heat-compatible orchestration service, which deploys applications from templates.

See `docs/guides/orchestration.md` for its behaviour and `docs/internals/services.md` for its
design.
"""
