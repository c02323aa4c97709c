"""`cargo xtask bench mirror`: a link beside MirrorMaker 2, from one Kafka cluster."""
