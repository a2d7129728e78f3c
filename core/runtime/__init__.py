"""Process management: daemon lifecycle, subprocesses, namespaces and sandboxes."""
