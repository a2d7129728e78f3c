"""Resource types, with one module per backing service."""
