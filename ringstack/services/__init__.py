"""The services that are built on identity, images, volumes, networks and servers."""
