"""Tenants whose shards have a home region."""
