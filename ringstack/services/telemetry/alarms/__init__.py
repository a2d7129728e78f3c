"""Aodh-compatible Alarming API (v2): alarm rules, states and actions."""
