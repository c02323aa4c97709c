//! `rivven-node backup`.
