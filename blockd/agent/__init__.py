"""The block daemon of a node, which exports volumes over NBD, and its client."""
