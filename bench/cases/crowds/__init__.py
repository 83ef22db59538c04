"""Crowds of slow requests, and the payments beside them."""
