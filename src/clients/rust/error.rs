//! What can go wrong.

use std::{fmt, io};

/// The result of this crate's functions.
pub type Result<T> = std::result::Result<T, Error>;

/// Its `Debug` form is its message, because that is what a failed test prints.
#[non_exhaustive]
pub enum Error {
    /// A socket has failed, or `weft` cannot be started.
    Io(io::Error),
    /// The lab has refused a request, or has ended.
    Lab(String),
    /// A tap has not seen what was expected. The text has the nearest packets and the drops.
    Expectation(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::Lab(text) | Self::Expectation(text) => f.write_str(text),
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}
