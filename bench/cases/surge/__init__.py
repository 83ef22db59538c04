"""Overloads a cluster with TLS, and measures how soon it recovers."""
