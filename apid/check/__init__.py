"""What services, hosts and the ring say about each other, compared: `ringstack check cloud` (docs/operations/check-cloud.md)."""
