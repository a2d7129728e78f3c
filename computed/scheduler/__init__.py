"""Host selection for servers."""
