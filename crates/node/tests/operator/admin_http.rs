//! HTTP behaviour of the admin port.
