"""An operator's tasks on a cluster that holds millions of keys."""
