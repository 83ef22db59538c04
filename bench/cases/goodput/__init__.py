"""Measures goodput against offered load on narrow links."""
