"""Orchestration API, with one class per REST resource."""
