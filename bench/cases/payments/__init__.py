"""Measures a three-step payment with oncegate and with Restate."""
