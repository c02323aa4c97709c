//! Tests of file access.

mod open_files;
