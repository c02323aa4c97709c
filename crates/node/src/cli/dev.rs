//! `rivven-node dev`.
