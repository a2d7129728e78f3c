"""Shared foundations: environment, errors, frames, links and HTTP.

This package imports no other Ringstack package.
"""
