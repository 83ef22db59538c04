"""Looks for requests that are refused although the cluster could serve them."""
