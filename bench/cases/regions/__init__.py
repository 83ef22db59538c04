"""Measures a cluster whose links between regions fail."""
