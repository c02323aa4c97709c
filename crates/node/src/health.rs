//! The health of the cluster: what is wrong, where, and what to do.
