"""The console's pages, grouped by service."""
