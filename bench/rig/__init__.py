"""Clusters on a network of real packets, their clients and their counts. See bench/README.md."""
