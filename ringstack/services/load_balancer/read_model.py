"""The tables and queries that other packages may read. Only this service changes the rows."""

from ringstack.services.load_balancer.tables.tree import loadbalancer
