"""Guest images for demos, tests and managed guests, built locally from Debian packages."""
