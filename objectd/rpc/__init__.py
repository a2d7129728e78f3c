"""The RPC handlers of the storage daemon."""
