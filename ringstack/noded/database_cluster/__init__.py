"""The managed database cluster: PostgreSQL, Patroni and etcd behind a HAProxy on each node."""
