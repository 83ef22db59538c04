"""The journal behind `oncegate.journal`. Imports point downwards, from hosts to core."""
