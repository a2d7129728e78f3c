"""The notes service, which stores texts and counts their words in the background."""
