"""The agent that runs in a managed guest.

The gateway serves this package as a zip application. It uses only the standard library and relative
imports.
"""
