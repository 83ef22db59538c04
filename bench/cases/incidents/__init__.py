"""Compares oncegate with nginx while the API misbehaves."""
