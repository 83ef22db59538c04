"""The rules of sdk/docs/contract.md. `host.py` has what they ask of other libraries."""
