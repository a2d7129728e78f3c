"""The process supervisor, which starts, monitors and restarts the daemons."""
