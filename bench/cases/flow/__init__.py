"""Measures a cluster whose links or disks are slow."""
