"""Layout of the console's charts and diagrams."""
