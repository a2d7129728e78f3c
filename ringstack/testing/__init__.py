"""The test profile: a temporary cloud for other people's tests. See docs/guides/testing.md."""
