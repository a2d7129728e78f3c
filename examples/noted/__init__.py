"""The journal service, which stores notes and counts their words in the background."""
