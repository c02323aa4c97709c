"""`cargo xtask bench healing`: real nodes that repair and balance themselves under a load."""
