"""The tables of the load balancer service."""

from ringstack.services.load_balancer.tables import tree as tree
from ringstack.services.load_balancer.tables.tree import metadata as metadata
