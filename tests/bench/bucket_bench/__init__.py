"""Tiering, backups and a restore on SeaweedFS. See docs/internals/benchmarks/broker.md."""
