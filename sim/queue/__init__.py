"""Simulation of two queue daemons on the simulated storage cluster."""
