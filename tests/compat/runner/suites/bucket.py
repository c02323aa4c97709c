"""Tiering and backups with SeaweedFS, and beside Kafka's tiering. See the package `buckets`."""

from .frameworks import scenario

SCENARIOS = {
    "like-kafka": scenario("comparison", "run", "buckets"),
    "outage": scenario("failures", "outage", "buckets"),
    "unclean": scenario("failures", "unclean", "buckets"),
    "twin": scenario("failures", "twin", "buckets"),
    "mirror": scenario("failures", "mirror", "buckets"),
    "skipped-history": scenario("failures", "skipped_history", "buckets"),
    "skipped-marker": scenario("failures", "skipped_marker", "buckets"),
    "disaster": scenario("disaster", "run", "buckets"),
    "streams": scenario("streams", "run", "buckets"),
}
