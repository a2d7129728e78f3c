"""Volume backups and their storage targets."""
