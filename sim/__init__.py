"""Seeded simulation of the real storage code on virtual time, networks and disks."""
