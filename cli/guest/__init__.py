"""A tiny guest image for demos and tests, built locally from Debian packages."""
