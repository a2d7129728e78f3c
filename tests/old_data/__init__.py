"""Data directories from earlier releases, which every later release must open."""
