"""The Bare Metal API: the routes and handlers of Ironic's API v1."""
