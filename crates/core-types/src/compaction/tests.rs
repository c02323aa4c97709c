//! Tests of compaction without a log.

mod rules;
