//! Reads and writes the fields of packets (MySQL, "Protocol Basics").

use crate::store::mysql::error::{RequestError, SqlError};
use crate::store::net::into_text;

/// The first byte of a packet that reports an error.
pub(in crate::store) const ERROR: u8 = 0xff;

/// Reads the fields of a packet from its start.
pub(in crate::store) struct Fields<'a>(pub(in crate::store) &'a [u8]);

impl<'a> Fields<'a> {
    pub(in crate::store) fn take(&mut self, length: usize) -> Result<&'a [u8], RequestError> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(RequestError::Protocol)?;
        self.0 = rest;
        Ok(taken)
    }

    /// Reads a number of up to 8 bytes, the lowest one first.
    pub(in crate::store) fn number(&mut self, bytes: usize) -> Result<u64, RequestError> {
        Ok(self.take(bytes)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// Reads a number whose first byte tells its length. Returns `None` for a missing value (`NULL`).
    pub(in crate::store) fn length(&mut self) -> Result<Option<usize>, RequestError> {
        let length = match self.number(1)? {
            0xfb => return Ok(None),
            0xfc => self.number(2)?,
            0xfd => self.number(3)?,
            0xfe => self.number(8)?,
            0xff => return Err(RequestError::Protocol),
            small => small,
        };
        usize::try_from(length).map(Some).map_err(|_| RequestError::Protocol)
    }

    /// Reads a text that follows its length.
    pub(in crate::store) fn text(&mut self) -> Result<Option<String>, RequestError> {
        let Some(length) = self.length()? else { return Ok(None) };
        Ok(Some(into_text(self.take(length)?.to_vec())))
    }

    /// Reads up to the next zero, or to the end if there is none.
    pub(in crate::store) fn until_zero(&mut self) -> &'a [u8] {
        let length = self.0.iter().position(|byte| *byte == 0).unwrap_or(self.0.len());
        let (taken, rest) = self.0.split_at(length);
        self.0 = rest.get(1..).unwrap_or_default();
        taken
    }

    /// Reads the error after the first byte of its packet.
    pub(in crate::store) fn error(mut self) -> Result<SqlError, RequestError> {
        let code = u16::try_from(self.number(2)?).unwrap_or_default();
        // Before the login, there is no SQLSTATE.
        let message = self.0.strip_prefix(b"#").and_then(|rest| rest.get(5..)).unwrap_or(self.0);
        Ok(SqlError { code, message: String::from_utf8_lossy(message).into_owned(), at_commit: false })
    }
}

/// Adds bytes after their length.
pub(in crate::store) fn push_with_length(packet: &mut Vec<u8>, bytes: &[u8]) {
    match u8::try_from(bytes.len()) {
        Ok(short) if short < 0xfb => packet.push(short),
        // A login and its attributes are short.
        _ => {
            packet.push(0xfd);
            packet.extend(bytes.len().to_le_bytes().into_iter().take(3));
        }
    }
    packet.extend(bytes);
}
