//! Tests of the schema check that need the tracer, the shapes and the stored file together.

mod validation;
