"""The bare-metal service, which implements the OpenStack Ironic API."""
