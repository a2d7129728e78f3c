"""The steps that enable high availability, move its primary and replace a controller node."""
