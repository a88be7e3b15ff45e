//! The format of a key's file.
//!
//! The file has two slots, which are written in turn. Each has a generation and a checksum. If a process is killed
//! while it writes one slot, the other one is still valid.

use std::cmp::Reverse;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use nix::fcntl::{FallocateFlags, fallocate};

use crate::model::{Key, WAITER_START};

/// The size of a slot in bytes. The file is sparse, so only written parts take space on the disk.
pub(super) const SLOT_SIZE: u64 = 1 << 20;

/// The first bytes of a slot, which tell dlock's files from others.
const MAGIC: [u8; 8] = *b"dlock\0\r\n";

/// The size of a slot's header: magic, generation, boot id, clock base, length of the record, checksum.
const HEADER_SIZE: usize = 8 + 8 + 16 + 8 + 4 + 4;

/// The size of the largest record in bytes.
#[expect(clippy::cast_possible_truncation, reason = "SLOT is a constant that fits any usize")]
const MAX_RECORD: usize = SLOT_SIZE as usize - HEADER_SIZE;

/// The size from which on a record accepts no further waiters. The others still have room for a history with long notes.
pub(super) const FULL_RECORD: usize = MAX_RECORD - (128 << 10);

/// The position in a slot at which version 0.2.0 puts the tail of a long record: its last waiters.
const TAIL_START: usize = 32 << 10;

/// The bit that a writer in a time namespace sets in the boot id. It is clear in each random UUID.
///
/// Versions before 0.8.0 do not know the offset of a namespace. They take such a page for one of another boot, and so judge its
/// leases by the wall clock, which all namespaces share.
pub(super) const IN_NAMESPACE: u128 = 1 << 79;

/// The content of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Page {
    /// How often the file has been written.
    pub(super) generation: u64,
    /// The id of the boot in which it was written, perhaps with the mark [`IN_NAMESPACE`].
    pub(super) boot: [u8; 16],
    /// The difference between the key's clock and `CLOCK_BOOTTIME` of the machine, in microseconds. It only counts while
    /// leases have a TTL, and then only changes together with their ends.
    pub(super) base: i64,
    /// The encoded record.
    pub(super) record: Vec<u8>,
}

impl Page {
    /// Returns whether the page belongs into the first slot.
    pub(super) const fn is_first(&self) -> bool {
        self.generation.is_multiple_of(2)
    }

    /// Returns the header without a checksum.
    fn header(&self) -> [u8; HEADER_SIZE] {
        let length = u32::try_from(self.record.len()).expect("a record is shorter than its slot");
        let (generation, base) = (self.generation.to_le_bytes(), self.base.to_le_bytes());
        let parts: [&[u8]; 6] = [&MAGIC, &generation, &self.boot, &base, &length.to_le_bytes(), &[0; 4]];
        parts.concat().try_into().expect("the parts have the size of a header")
    }

    /// Returns the key of the record. This works for records of other versions of dlock, too.
    pub(super) fn key(&self) -> Option<Key> {
        #[derive(serde::Deserialize)]
        struct Named {
            key: Key,
        }
        serde_json::from_slice::<Named>(&self.record).ok().map(|named| named.key)
    }
}

/// The content of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// Nothing has been written yet.
    Empty,
    /// The newest valid page.
    Page(Page),
    /// There is data, but no valid page.
    Damaged,
}

/// Reads the newest valid page.
///
/// Without the mutex, another process may be writing one slot. Then the other slot is the newest valid one.
pub(super) fn read(file: &File) -> io::Result<Content> {
    let mut starts = [Start::read(file, 0)?, Start::read(file, 1)?];
    starts.sort_by_key(|start| Reverse(start.as_ref().map(|start| start.generation)));
    for start in starts.into_iter().flatten() {
        if let Some(page) = start.read_page(file)? {
            return Ok(Content::Page(page));
        }
    }
    Ok(if file.metadata()?.len() == 0 { Content::Empty } else { Content::Damaged })
}

/// The start of a slot.
struct Start {
    slot: u64,
    generation: u64,
    boot: [u8; 16],
    base: i64,
    /// The length of the slot's content.
    length: usize,
    checksum: u32,
    /// The bytes that were read. They are the whole content of most slots.
    bytes: Vec<u8>,
}

impl Start {
    fn read(file: &File, slot: u64) -> io::Result<Option<Self>> {
        let mut bytes = vec![0; 4096];
        let read = read_at(file, &mut bytes, slot * SLOT_SIZE)?;
        bytes.truncate(read);
        let Some((header, _)) = bytes.split_first_chunk::<HEADER_SIZE>() else { return Ok(None) };
        let mut rest = &header[..];
        let mut take = |n: usize| {
            let (field, after) = rest.split_at(n);
            rest = after;
            field
        };
        if take(8) != MAGIC {
            return Ok(None);
        }
        let generation = u64::from_le_bytes(take(8).try_into().expect("took 8"));
        let boot = take(16).try_into().expect("took 16");
        let base = i64::from_le_bytes(take(8).try_into().expect("took 8"));
        let record = u32::from_le_bytes(take(4).try_into().expect("took 4")) as usize;
        let checksum = u32::from_le_bytes(take(4).try_into().expect("took 4"));
        let length = HEADER_SIZE + record;
        Ok((record <= MAX_RECORD).then_some(Self { slot, generation, boot, base, length, checksum, bytes }))
    }

    /// Reads the rest of the slot. Returns `None` if its content is not valid.
    fn read_page(mut self, file: &File) -> io::Result<Option<Page>> {
        let have = self.bytes.len().min(self.length);
        self.bytes.resize(self.length, 0);
        let read = read_at(file, &mut self.bytes[have..], self.slot * SLOT_SIZE + have as u64)?;
        if have + read < self.length || self.checksum != checksum_of(&self.bytes) {
            return Ok(None);
        }
        let Self { generation, boot, base, bytes: mut record, .. } = self;
        remove_padding(&mut record);
        record.drain(..HEADER_SIZE);
        Ok(Some(Page { generation, boot, base, record }))
    }
}

/// Removes the spaces that version 0.2.0 puts between two waiters, so that the second one begins at [`TAIL_START`].
///
/// That version also describes the tail in 16 bytes after the record. It ignores a description that does not match the
/// checksum of the slot, so these bytes can stay when the slot is written again.
fn remove_padding(slot: &mut Vec<u8>) {
    if let Some((start, [b',', waiters @ ..])) = slot.split_at_checked(TAIL_START)
        && waiters.starts_with(WAITER_START)
    {
        slot.drain(start.trim_ascii_end().len()..TAIL_START);
    }
}

/// Writes a page to the slot that its generation belongs to. The other slot has the page before it.
///
/// # Errors
/// Fails with [`io::ErrorKind::FileTooLarge`] if there are too many waiters.
pub(super) fn write(file: &File, page: &Page) -> io::Result<()> {
    if page.record.len() > MAX_RECORD {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let mut bytes = [&page.header()[..], &page.record].concat();
    let checksum = checksum_of(&bytes);
    bytes[HEADER_SIZE - 4..HEADER_SIZE].copy_from_slice(&checksum.to_le_bytes());
    file.write_all_at(&bytes, page.generation % 2 * SLOT_SIZE)
}

/// Cuts off the second slot, so that copies of the file are small. `page` is in the first slot, and on the disk.
///
/// The file keeps its space for the second slot, because a full disk must not prevent the next acquisition of the key.
pub(super) fn cut(file: &File, page: &Page) -> io::Result<()> {
    let length = (HEADER_SIZE + page.record.len()) as u64;
    file.set_len(length)?;
    // The record of a held key is longer. Ignore the error, because some file systems cannot reserve space.
    let room = (length + 4096).cast_signed();
    let _ = fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, SLOT_SIZE.cast_signed(), room);
    Ok(())
}

/// Returns the checksum of a slot, which covers everything but the checksum itself.
fn checksum_of(bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[..HEADER_SIZE - 4]);
    hasher.update(&bytes[HEADER_SIZE..]);
    hasher.finalize()
}

/// Reads until the buffer is full or the file ends. Returns the number of bytes.
fn read_at(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<usize> {
    let wanted = buffer.len();
    while !buffer.is_empty() {
        match file.read_at(buffer, offset) {
            Ok(0) => break,
            Ok(n) => {
                buffer = &mut buffer[n..];
                offset += n as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(wanted - buffer.len())
}

#[cfg(test)]
mod tests {
    use super::{Content, HEADER_SIZE, Page, SLOT_SIZE, Start, TAIL_START, cut, read, write};
    use std::os::unix::fs::FileExt;

    fn page(generation: u64, length: usize) -> Page {
        Page { generation, boot: [7; 16], base: -5, record: vec![b'x'; length] }
    }

    #[test]
    fn the_newest_of_two_pages_is_read_whatever_its_length() {
        let file = tempfile::tempfile().expect("a file");
        assert_eq!(read(&file).expect("read"), Content::Empty);
        for (generation, length) in [(1, 10), (2, 100_000), (3, 0), (4, 4096)] {
            write(&file, &page(generation, length)).expect("write");
            assert_eq!(read(&file).expect("read"), Content::Page(page(generation, length)));
        }
    }

    #[test]
    fn a_file_is_short_after_a_cut_and_keeps_its_newest_page() {
        let file = tempfile::tempfile().expect("a file");
        write(&file, &page(1, 5000)).expect("write");
        write(&file, &page(2, 5000)).expect("write");
        cut(&file, &page(2, 5000)).expect("cut");
        assert_eq!(file.metadata().expect("a file").len(), 5000 + HEADER_SIZE as u64);
        assert_eq!(read(&file).expect("read"), Content::Page(page(2, 5000)));
    }

    #[test]
    fn a_page_that_was_half_written_leaves_the_one_before_it() {
        for cut in [0, 7, HEADER_SIZE - 1, HEADER_SIZE, HEADER_SIZE + 99] {
            let file = tempfile::tempfile().expect("a file");
            write(&file, &page(2, 100)).expect("write");
            write(&file, &page(3, 100)).expect("write");
            file.write_all_at(&vec![0xff; HEADER_SIZE + 100 - cut], SLOT_SIZE + cut as u64).expect("damaged_input");
            assert_eq!(read(&file).expect("read"), Content::Page(page(2, 100)), "{cut}");
        }
    }

    #[test]
    fn a_record_of_any_length_leaves_the_other_slot_as_it_is() {
        let file = tempfile::tempfile().expect("a file");
        let whole = |length| {
            let (start, waiter) = (r#"{"a":1,"queue":["#, format!(r#"{{"lease":"{}"}}"#, "x".repeat(1000)));
            let mut record = format!("{start}{waiter}");
            while record.len() + waiter.len() + 100 < length {
                record.extend([",", &waiter]);
            }
            let rest = length - record.len() - r#",{"n":""}]}"#.len();
            record + &format!(r#",{{"n":"{}"}}]}}"#, "y".repeat(rest))
        };
        let largest = usize::try_from(SLOT_SIZE).expect("it fits") - HEADER_SIZE;
        write(&file, &page(1, 10)).expect("write");
        for length in (largest - 10_000..=largest + 200).step_by(97).chain([largest, largest + 1]) {
            let page = Page { generation: 2, record: whole(length).into_bytes(), ..page(2, 0) };
            assert_eq!((page.record.len(), write(&file, &page).is_ok()), (length, length <= largest), "{length}");
            let Some(other) = Start::read(&file, 1).expect("read") else { panic!("{length}") };
            assert!(other.read_page(&file).expect("read").is_some(), "{length}");
            let Content::Page(found) = read(&file).expect("read") else { panic!("{length}") };
            assert!(length > largest || found == page, "{length}");
        }
    }

    #[test]
    fn the_spaces_before_a_tail_of_0_2_0_are_not_part_of_the_record() {
        let file = tempfile::tempfile().expect("a file");
        let width = TAIL_START - HEADER_SIZE;
        let read_back = |record: String| {
            write(&file, &Page { record: record.into_bytes(), ..page(2, 0) }).expect("write");
            let Content::Page(found) = read(&file).expect("read") else { panic!("no page") };
            String::from_utf8(found.record).expect("UTF-8")
        };
        let (start, tail) = (r#"{"a":1,"queue":[{"lease":"a"}"#, r#",{"lease":"b"}]}"#);
        assert_eq!(read_back(format!("{start:width$}{tail}")), format!("{start}{tail}"));
        let spaces_in_a_note = format!(r#"{:width$},{{"}}"#, r#"{"note":""#);
        assert_eq!(read_back(spaces_in_a_note.clone()), spaces_in_a_note);
    }

    #[test]
    fn a_foreign_file_is_damaged_and_not_empty() {
        let file = tempfile::tempfile().expect("a file");
        file.write_all_at(b"#!/bin/sh\n", 0).expect("write");
        assert_eq!(read(&file).expect("read"), Content::Damaged);
    }

    #[test]
    fn a_damaged_file_yields_a_page_that_was_written_or_none() {
        let file = tempfile::tempfile().expect("a file");
        write(&file, &page(1, 30)).expect("it has room");
        let mut written = vec![0; HEADER_SIZE + 30];
        file.read_exact_at(&mut written, SLOT_SIZE).expect("it was written");
        crate::damaged_input::check(&[&written], |input| {
            file.set_len(0).expect("it is ours");
            file.write_all_at(input, SLOT_SIZE).expect("it has room");
            match read(&file).expect("it can be read") {
                Content::Page(found) => assert_eq!((found.generation, found.record), (1, vec![b'x'; 30])),
                Content::Empty | Content::Damaged => {}
            }
        });
    }
}
