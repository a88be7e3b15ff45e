//! The tail of a long record: its last waiters, which most changes neither read nor write.
//!
//! So a hand-over reads and writes no more if further waiters join. The tail always begins at the same position of a
//! slot, and both slots have a copy. For versions that do not know it, the slot contains one long record, with spaces
//! between two waiters.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::format::{HEADER_SIZE, MAGIC, MAX_RECORD, SLOT_SIZE, checksum_of, read_at};
use crate::model::{count_waiters, cut_position};

/// Where a tail begins in its slot. About a hundred waiters fit before it.
pub(super) const TAIL_START: usize = 32 << 10;

/// The space that stays free before a new tail, so that events can be added.
const SPARE: usize = 8 << 10;

/// The size of what follows a tail: its generation, the number of its waiters, and its checksum.
const END_SIZE: usize = 8 + 4 + 4;

/// The last waiters of a long record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tail {
    /// The generation that these waiters were first written with.
    generation: u64,
    /// The number of waiters.
    pub(super) count: u32,
    pub(super) length: usize,
    checksum: u32,
}

impl Tail {
    /// Cuts the tail off a long record. Returns what is before the tail, the waiters, and their description.
    ///
    /// Returns `None` if the record is short, or if a slot has no room for the spaces.
    pub(super) fn cut_off(record: &[u8], generation: u64) -> Option<(&[u8], &[u8], Self)> {
        const ROOM: usize = TAIL_START - HEADER_SIZE;
        if record.len() <= ROOM {
            return None;
        }
        let (near, waiters) = record.split_at(cut_position(record, ROOM - SPARE)?);
        let tail = Self {
            generation,
            count: u32::try_from(count_waiters(waiters)).unwrap_or(u32::MAX),
            length: waiters.len(),
            checksum: crc32fast::hash(waiters),
        };
        (TAIL_START + waiters.len() + END_SIZE <= HEADER_SIZE + MAX_RECORD).then_some((near, waiters, tail))
    }

    /// Reads the description of the tail that ends at this position of a slot. It may belong to another record.
    pub(super) fn find(file: &File, slot: u64, position: usize) -> io::Result<Option<Self>> {
        let mut end = [0; END_SIZE];
        let Some(length) = position.checked_sub(TAIL_START) else { return Ok(None) };
        if read_at(file, &mut end, slot * SLOT_SIZE + position as u64)? < END_SIZE {
            return Ok(None);
        }
        let (generation, rest) = end.split_first_chunk().expect("it has 16 bytes");
        let number = |at| u32::from_le_bytes(rest[at..at + 4].try_into().expect("it has 4 bytes"));
        Ok(Some(Self { generation: u64::from_le_bytes(*generation), count: number(0), length, checksum: number(4) }))
    }

    /// Reads the waiters from a slot. Returns `None` if they are not valid.
    pub(super) fn read(&self, file: &File, slot: u64) -> io::Result<Option<Vec<u8>>> {
        let mut waiters = vec![0; self.length];
        let read = read_at(file, &mut waiters, slot * SLOT_SIZE + TAIL_START as u64)?;
        Ok((read == self.length && crc32fast::hash(&waiters) == self.checksum).then_some(waiters))
    }

    /// Writes the waiters to a slot. The slot is not valid until its start is written as well.
    pub(super) fn write(&self, file: &File, slot: u64, waiters: &[u8]) -> io::Result<()> {
        file.write_all_at(&[0; MAGIC.len()], slot * SLOT_SIZE)?;
        let end =
            [&self.generation.to_le_bytes()[..], &self.count.to_le_bytes(), &self.checksum.to_le_bytes()].concat();
        file.write_all_at(&[waiters, &end].concat(), slot * SLOT_SIZE + TAIL_START as u64)
    }

    /// Returns the checksum of a slot that begins with these bytes and ends with this tail.
    pub(super) fn checksum_after(&self, near: &[u8]) -> u32 {
        let mut hasher = checksum_of(near);
        hasher.combine(&crc32fast::Hasher::new_with_initial_len(self.checksum, self.length as u64));
        hasher.finalize()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::Tail;
    use crate::store::file::format::{Content, Extent, HEADER_SIZE, Page, SLOT_SIZE, read, write, write_in_one_piece};

    /// Returns a record whose JSON has this many waiters.
    fn with_waiters(waiters: std::ops::Range<u32>) -> Vec<u8> {
        let queue = waiters.map(|number| serde_json::json!({ "ticket": number, "note": "  ,{}]".repeat(20) }));
        let record = serde_json::json!({ "events": [1, 2], "queue": queue.collect::<Vec<_>>() });
        serde_json::to_vec(&record).expect("JSON")
    }

    /// Reads a file as version e6c9f06 does, which knows no tails.
    fn read_as_before(file: &std::fs::File, generation: u64) -> serde_json::Value {
        let mut header = [0; HEADER_SIZE];
        file.read_exact_at(&mut header, generation % 2 * SLOT_SIZE).expect("a header");
        let number = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("4 bytes"));
        let mut record = vec![0; number(HEADER_SIZE - 8) as usize];
        file.read_exact_at(&mut record, generation % 2 * SLOT_SIZE + HEADER_SIZE as u64).expect("a record");
        assert_eq!(&header[8..16], generation.to_le_bytes());
        assert_eq!(crc32fast::hash(&[&header[..HEADER_SIZE - 4], &record].concat()), number(HEADER_SIZE - 4));
        serde_json::from_slice(&record).expect("JSON")
    }

    /// Writes half of another tail, as a process does that is killed then.
    fn write_tail_up_to_a_kill(file: &std::fs::File, generation: u64) {
        let half = generation % 2 * SLOT_SIZE + 40_000;
        let mut before = vec![0; 100_000];
        let length = file.read_at(&mut before, half).expect("read");
        let tail = Tail { generation, count: 0, length: 50_000, checksum: 0 };
        tail.write(file, generation % 2, &vec![b'x'; tail.length]).expect("write");
        file.write_all_at(&before[..length], half).expect("write");
    }

    #[test]
    fn the_record_of_a_long_queue_is_whole_whatever_was_written_before_it() {
        let file = tempfile::tempfile().expect("a file");
        let boot = crate::process::boot_id().expect("the kernel has one");
        let (mut first, mut last, mut random) = (0, 300, 88_172_645_463_325_252_u64);
        let mut newest = Page { generation: 1, boot, base: -5, record: with_waiters(first..last), tail: None };
        write(&file, &newest).expect("write");
        for generation in 2..200 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let has_waiters = |waiters| Page { generation, boot, base: -5, record: with_waiters(waiters), tail: None };
            match (random >> 20) % 8 {
                // A waiter joins.
                0 => {
                    last += 1;
                    newest = has_waiters(first..last);
                    write(&file, &newest).expect("write");
                }
                // Version e6c9f06 writes the record.
                1 => {
                    newest = has_waiters(first..last);
                    write_in_one_piece(&file, &newest).expect("write");
                }
                // The first waiter leaves, and the last ones are not read.
                _ => {
                    if random % 3 == 0 {
                        write_tail_up_to_a_kill(&file, generation);
                    }
                    let Content::Page(near) = read(&file, Extent::Near).expect("read") else { panic!("no page") };
                    let mut record: serde_json::Value = serde_json::from_slice(&near.record).expect("JSON");
                    let queue = record["queue"].as_array_mut().expect("a queue");
                    if queue.len() > 1 {
                        queue.remove(0);
                        first += 1;
                    }
                    newest = Page { generation, record: serde_json::to_vec(&record).expect("JSON"), ..near };
                    write(&file, &newest).expect("write");
                }
            }
            let Content::Page(whole) = read(&file, Extent::Whole).expect("read") else { panic!("no page") };
            assert_eq!((whole.generation, whole.tail), (generation, None));
            assert!(whole.record == with_waiters(first..last), "{generation}");
            assert_eq!(
                read_as_before(&file, generation)["queue"].as_array().map(Vec::len),
                Some((last - first) as usize)
            );
        }
        assert!(first > 100, "{first}");
        // A crash of the machine may have lost a part of the tail, so it is read after a boot.
        let before_the_boot =
            Page { generation: 200, boot: [7; 16], record: with_waiters(0..300), tail: None, ..newest };
        write(&file, &before_the_boot).expect("write");
        assert_eq!(read(&file, Extent::Near).expect("read"), Content::Page(before_the_boot));
    }
}
