//! The placeholders that the tracer offers to a type, in the order in which it tries them.

pub(super) const BOOLS: &[bool] = &[true, false];
pub(super) const CHARS: &[char] = &['a', 'A', '1', '-', '/'];
pub(super) const FLOATS: &[f32] = &[1.0, 0.5, 0.0, 2.0, 100.0, -1.0];
pub(super) const INTEGERS: &[i32] = &[
    1, 0, 2, 3, 4, 8, 10, 16, 20, 50, 64, 100, 200, 512, 1024, 2024, 4096, 8080, 50_000, 1_000_000,
    -1,
];
/// The lengths of a list or a map that is not being traced.
pub(super) const LENGTHS: &[usize] = &[0, 1, 2, 3, 4, 8, 16, 32];
pub(super) const BYTES: &[usize] = &[16, 32, 0, 1, 4, 6, 8, 12, 20, 24, 33, 48, 64];
pub(super) const TEXTS: &[&str] = &[
    "a",
    "1",
    "a:1",
    "127.0.0.1:1",
    "127.0.0.1",
    "127.0.0.0/8",
    "::1",
    "https://example.com/a",
    "a@example.com",
    "example.com",
    "2024-01-01T00:00:00Z",
    "2024-01-01T00:00:00",
    "2024-01-01",
    "00:00:00",
    "1s",
    "PT1S",
    "UTC",
    "1.0.0",
    "1.0",
    "/a",
    "a/a",
    "a=a",
    "a-1",
    "A",
    "US",
    "USD",
    "abcdefgh",
    "+15555550100",
    "",
    "01010101-0101-4101-8101-010101010101",
    "01010101010101010101010101",
    "01010101010101010101010101010101",
    "0101010101010101010101010101010101010101",
    "0101010101010101010101010101010101010101010101010101010101010101",
];
