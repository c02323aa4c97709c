"""The scenarios of `rivven-node mirror`. Each step has its own link and its own topics."""
