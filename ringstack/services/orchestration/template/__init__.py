"""Template parsing: parameters, environments and intrinsic functions."""
