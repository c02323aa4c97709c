//! Tests that span the files of this folder.

mod files;
