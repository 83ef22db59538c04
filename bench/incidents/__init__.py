"""Compares oncegate with nginx while the API misbehaves. Run it with scripts/incidents.sh."""
