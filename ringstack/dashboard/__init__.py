"""Server-rendered web console in which users act with their own token."""
