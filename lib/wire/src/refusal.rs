//! Words in the broker's error messages by which callers recognise an error, if several errors have the same status code. Never
//! change them, because the callers of the last release look for them.

/// A newer publisher has replaced this one. The caller must not reopen the publish stream.
pub const SUPERSEDED: &str = "superseded";
/// The clocks of the caller and the broker are too far apart.
pub const CLOCK: &str = "clock";
