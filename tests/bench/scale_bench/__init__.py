"""`cargo xtask bench scale`: many nodes, many topics, and the one group coordinator."""
