"""The control plane process, which serves every API on one port by URL prefix."""
