"""One tenant beside the flood of another."""
