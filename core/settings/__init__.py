"""The tables of `ringstack.toml`, one frozen Struct in each module.

To add a table, add its Struct as a field of `core.installation.Config`. The Struct sets
`forbid_unknown_fields=True`, and the first line of its docstring describes the table. Each field
has a default and a `msgspec.Meta(description=...)`; `Meta(extra={"secret": True})` marks a secret.
Check rules between fields in `__post_init__`, and raise ValueError. If the table must be equal on
all nodes, list it in `core.settings.shared`.

Every daemon loads these modules, so they import no large library.
"""
