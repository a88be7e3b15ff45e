//! The format of a key's file.
//!
//! The file has two slots, which are written in turn. Each has a generation and a checksum. If a process is killed
//! while it writes one slot, the other one is still valid.
//!
//! The last waiters of a long record are its [`Tail`]. Most changes only read and write what is before it.

use std::cmp::Reverse;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use nix::fcntl::{FallocateFlags, fallocate};

use super::tail::{TAIL_START, Tail};
use crate::model::{Key, QUEUE_END};
use crate::process;

/// The size of a slot in bytes. The file is sparse, so only written parts take space on the disk.
pub(super) const SLOT_SIZE: u64 = 1 << 20;

/// The first bytes of a slot, which tell dlock's files from others.
pub(super) const MAGIC: [u8; 8] = *b"dlock\0\r\n";

/// The size of a slot's header: magic, generation, boot id, clock base, length of the record, checksum.
pub(super) const HEADER_SIZE: usize = 8 + 8 + 16 + 8 + 4 + 4;

/// The size of the largest record in bytes.
#[expect(clippy::cast_possible_truncation, reason = "SLOT is a constant that fits any usize")]
pub(super) const MAX_RECORD: usize = SLOT_SIZE as usize - HEADER_SIZE;

/// The size from which on a record accepts no further waiters. The others still have room for a history with long notes.
pub(super) const FULL_RECORD: usize = MAX_RECORD - (128 << 10);

/// The content of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Page {
    /// How often the file has been written.
    pub(super) generation: u64,
    /// The id of the boot in which it was written.
    pub(super) boot: [u8; 16],
    /// The difference between the key's clock and `CLOCK_BOOTTIME` in microseconds. While leases have a TTL, it only
    /// changes together with their ends.
    pub(super) base: i64,
    /// The encoded record.
    pub(super) record: Vec<u8>,
    /// The waiters that are not in `record`, because they were not read.
    pub(super) tail: Option<Tail>,
}

/// Which part of a record to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// All of it.
    Whole,
    /// The part before the tail, if there is one. After a crash of the machine this is the whole record.
    Near,
}

impl Page {
    /// Returns whether the page belongs into the first slot.
    pub(super) const fn is_first(&self) -> bool {
        self.generation.is_multiple_of(2)
    }

    /// Returns the header for a record of this length, without a checksum.
    fn header(&self, length: usize) -> [u8; HEADER_SIZE] {
        let length = u32::try_from(length).expect("a record is shorter than its slot");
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
pub(super) fn read(file: &File, extent: Extent) -> io::Result<Content> {
    let mut starts = [Start::read(file, 0)?, Start::read(file, 1)?];
    starts.sort_by_key(|start| Reverse(start.as_ref().map(|start| start.generation)));
    for start in starts.into_iter().flatten() {
        if let Some(page) = start.read_page(file, extent)? {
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
    fn read_page(mut self, file: &File, extent: Extent) -> io::Result<Option<Page>> {
        let mut tail = self.read_near(file)?;
        if let Some(found) = tail {
            let spaces = self.bytes.iter().rev().take_while(|byte| **byte == b' ').count();
            self.bytes.truncate(self.bytes.len() - spaces);
            if extent == Extent::Near && self.is_of_this_boot() {
                self.bytes.extend(QUEUE_END);
            } else {
                let Some(waiters) = found.read(file, self.slot)? else { return Ok(None) };
                self.bytes.extend(waiters);
                tail = None;
            }
        } else if !self.read_up_to(file, self.length)? || self.checksum != checksum_of(&self.bytes).finalize() {
            return Ok(None);
        }
        let Self { generation, boot, base, bytes: mut record, .. } = self;
        record.drain(..HEADER_SIZE);
        Ok(Some(Page { generation, boot, base, record, tail }))
    }

    /// Reads what is before the tail. Returns `None` if there is no tail, or if it does not belong to this record.
    fn read_near(&mut self, file: &File) -> io::Result<Option<Tail>> {
        let tail = Tail::find(file, self.slot, self.length)?;
        if tail.is_none() || !self.read_up_to(file, TAIL_START)? {
            return Ok(None);
        }
        Ok(tail.filter(|tail| self.checksum == tail.checksum_after(&self.bytes)))
    }

    /// Reads so many bytes of the slot. Returns whether the file is long enough.
    fn read_up_to(&mut self, file: &File, length: usize) -> io::Result<bool> {
        let have = self.bytes.len();
        self.bytes.resize(length, 0);
        if have >= length {
            return Ok(true);
        }
        Ok(read_at(file, &mut self.bytes[have..], self.slot * SLOT_SIZE + have as u64)? == length - have)
    }

    /// Returns whether all that was written to the slot before this is there. A crash of the machine may have lost a part.
    fn is_of_this_boot(&self) -> bool {
        process::boot_id() == Some(self.boot)
    }
}

/// Writes a page to the slot that its generation belongs to. The other slot has the page before it.
///
/// # Errors
/// Fails with [`io::ErrorKind::FileTooLarge`] if there are too many waiters.
pub(super) fn write(file: &File, page: &Page) -> io::Result<()> {
    let slot = page.generation % 2;
    let near = &page.record[..page.record.len().saturating_sub(QUEUE_END.len())];
    match page.tail {
        Some(tail) if HEADER_SIZE + near.len() <= TAIL_START => {
            if tail_of(file, slot)? != Some(tail) {
                tail.write(file, slot, &read_tail(file, slot, tail)?)?;
            }
            write_near(file, page, near, tail)
        }
        Some(tail) => {
            let record = [near, &read_tail(file, slot, tail)?].concat();
            write(file, &Page { record, tail: None, ..*page })
        }
        None => write_whole(file, page),
    }
}

fn write_whole(file: &File, page: &Page) -> io::Result<()> {
    if page.record.len() > MAX_RECORD {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let Some((near, waiters, tail)) = Tail::cut_off(&page.record, page.generation) else {
        return write_in_one_piece(file, page);
    };
    tail.write(file, page.generation % 2, waiters)?;
    write_near(file, page, near, tail)
}

/// Writes a page as version e6c9f06 does.
pub(super) fn write_in_one_piece(file: &File, page: &Page) -> io::Result<()> {
    let mut bytes = [&page.header(page.record.len())[..], &page.record].concat();
    let checksum = checksum_of(&bytes).finalize();
    write_start(file, page, &mut bytes, checksum)
}

/// Writes what is before the tail.
fn write_near(file: &File, page: &Page, near: &[u8], tail: Tail) -> io::Result<()> {
    let mut bytes = [&page.header(TAIL_START - HEADER_SIZE + tail.length)[..], near].concat();
    bytes.resize(TAIL_START, b' ');
    let checksum = tail.checksum_after(&bytes);
    write_start(file, page, &mut bytes, checksum)
}

fn write_start(file: &File, page: &Page, bytes: &mut [u8], checksum: u32) -> io::Result<()> {
    bytes[HEADER_SIZE - 4..HEADER_SIZE].copy_from_slice(&checksum.to_le_bytes());
    file.write_all_at(bytes, page.generation % 2 * SLOT_SIZE)
}

/// Returns the tail that a slot has, if its content is valid.
fn tail_of(file: &File, slot: u64) -> io::Result<Option<Tail>> {
    match Start::read(file, slot)?.filter(Start::is_of_this_boot) {
        Some(mut start) => start.read_near(file),
        None => Ok(None),
    }
}

/// Reads the waiters of a tail from the slot before `slot`.
fn read_tail(file: &File, slot: u64, tail: Tail) -> io::Result<Vec<u8>> {
    tail.read(file, 1 - slot)?
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "its list of waiters is damaged"))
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

/// Returns the checksum of the start of a slot, which covers everything but the checksum itself.
pub(super) fn checksum_of(bytes: &[u8]) -> crc32fast::Hasher {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[..HEADER_SIZE - 4]);
    hasher.update(&bytes[HEADER_SIZE..]);
    hasher
}

/// Reads until the buffer is full or the file ends. Returns the number of bytes.
pub(super) fn read_at(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<usize> {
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
    use super::{Content, Extent, HEADER_SIZE, Page, SLOT_SIZE, Start, cut, read, write};
    use std::os::unix::fs::FileExt;

    fn page(generation: u64, length: usize) -> Page {
        Page { generation, boot: [7; 16], base: -5, record: vec![b'x'; length], tail: None }
    }

    #[test]
    fn the_newest_of_two_pages_is_read_whatever_its_length() {
        let file = tempfile::tempfile().expect("a file");
        assert_eq!(read(&file, Extent::Whole).expect("read"), Content::Empty);
        for (generation, length) in [(1, 10), (2, 100_000), (3, 0), (4, 4096)] {
            write(&file, &page(generation, length)).expect("write");
            assert_eq!(read(&file, Extent::Whole).expect("read"), Content::Page(page(generation, length)));
        }
    }

    #[test]
    fn a_file_is_short_after_a_cut_and_keeps_its_newest_page() {
        let file = tempfile::tempfile().expect("a file");
        write(&file, &page(1, 5000)).expect("write");
        write(&file, &page(2, 5000)).expect("write");
        cut(&file, &page(2, 5000)).expect("cut");
        assert_eq!(file.metadata().expect("a file").len(), 5000 + HEADER_SIZE as u64);
        assert_eq!(read(&file, Extent::Whole).expect("read"), Content::Page(page(2, 5000)));
    }

    #[test]
    fn a_page_that_was_half_written_leaves_the_one_before_it() {
        for cut in [0, 7, HEADER_SIZE - 1, HEADER_SIZE, HEADER_SIZE + 99] {
            let file = tempfile::tempfile().expect("a file");
            write(&file, &page(2, 100)).expect("write");
            write(&file, &page(3, 100)).expect("write");
            file.write_all_at(&vec![0xff; HEADER_SIZE + 100 - cut], SLOT_SIZE + cut as u64).expect("damaged_input");
            assert_eq!(read(&file, Extent::Whole).expect("read"), Content::Page(page(2, 100)), "{cut}");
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
            assert!(other.read_page(&file, Extent::Whole).expect("read").is_some(), "{length}");
            let Content::Page(found) = read(&file, Extent::Whole).expect("read") else { panic!("{length}") };
            assert!(length > largest || found == page, "{length}");
        }
    }

    #[test]
    fn a_foreign_file_is_damaged_and_not_empty() {
        let file = tempfile::tempfile().expect("a file");
        file.write_all_at(b"#!/bin/sh\n", 0).expect("write");
        assert_eq!(read(&file, Extent::Whole).expect("read"), Content::Damaged);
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
            match read(&file, Extent::Whole).expect("it can be read") {
                Content::Page(found) => assert_eq!((found.generation, found.record), (1, vec![b'x'; 30])),
                Content::Empty | Content::Damaged => {}
            }
        });
    }
}
