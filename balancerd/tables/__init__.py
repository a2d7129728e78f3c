"""The tables of the load balancer service."""

from balancerd.tables import tree as tree
from balancerd.tables.tree import metadata as metadata
