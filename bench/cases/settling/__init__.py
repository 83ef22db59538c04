"""Whether blocked payments settle without a person."""
