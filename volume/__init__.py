"""Log-structured volumes on the object store, used by block storage and images."""
