"""What the journal costs the payments example, and how soon that recovers."""
