//! Consistent hashing: finds the node that has a key.
//!
//! The algorithm is that of Karger and others ("Consistent Hashing and Random Trees", 1997) with the points of Ketama
//! (R. Jones, libketama, 2007). Each node has many points on a circle of 2^32 positions. A key belongs to the node of
//! the first point at or after the key's position. A new node takes keys from all others, and no key moves between the
//! others.
//!
//! The points of a node are the digests MD5("HOST:PORT-0"), MD5("HOST:PORT-1") and so on. Each digest gives four
//! numbers of 32 bits, in little-endian order. The position of a key is the first number of its own digest. Ketama has
//! 160 points for each of several equal nodes, and then one of eight nodes easily has a third more keys than the
//! others. This implementation has 1,024 points for each node and is otherwise the same.

use std::sync::OnceLock;

use md5::{Digest, Md5};

/// The number of points of each node.
const POINTS: usize = 1024;

/// The points of all nodes on the circle.
#[derive(Debug)]
pub(super) struct HashRing {
    /// The names in sorted order. If two nodes have the same point, the first one in this order has its keys.
    names: Vec<String>,
    /// The index of each sorted name in the list that was passed to [`Self::new`].
    indexes: Vec<usize>,
    /// The points of the first node, then those of the second, and so on; computed on first use.
    ///
    /// They are not sorted: one lookup scans them all in less time than it takes to compute them, and sorting would
    /// take even longer.
    points: OnceLock<Vec<u32>>,
}

impl HashRing {
    pub(super) fn new(names: &[String]) -> Self {
        let mut indexes: Vec<usize> = (0..names.len()).collect();
        indexes.sort_by_key(|index| &names[*index]);
        Self { names: indexes.iter().map(|index| names[*index].clone()).collect(), indexes, points: OnceLock::new() }
    }

    /// Returns the index of the node that has a key, in the list that was passed to [`Self::new`].
    pub(super) fn node_of(&self, key: &str) -> usize {
        let key = digest_numbers(key)[0];
        let (mut nearest, mut shortest) = (0, u32::MAX);
        for (index, point) in self.points().iter().enumerate() {
            let distance = point.wrapping_sub(key);
            if distance < shortest {
                (nearest, shortest) = (index, distance);
            }
        }
        self.indexes[nearest / POINTS]
    }

    fn points(&self) -> &[u32] {
        self.points.get_or_init(|| {
            let digests = |name| (0..POINTS / 4).flat_map(move |number| digest_numbers(&format!("{name}-{number}")));
            self.names.iter().flat_map(digests).collect()
        })
    }
}

/// Returns the MD5 digest of a text as four numbers.
fn digest_numbers(text: &str) -> [u32; 4] {
    let digest: [u8; 16] = Md5::digest(text).into();
    let number = |at: usize| u32::from_le_bytes([digest[at], digest[at + 1], digest[at + 2], digest[at + 3]]);
    [number(0), number(4), number(8), number(12)]
}

#[cfg(test)]
mod tests {
    use super::HashRing;

    /// Returns the node of each key from `deploy/0` to `deploy/9999` in a ring of `10.0.0.1:6379` to
    /// `10.0.0.COUNT:6379`.
    fn spread(count: usize) -> Vec<usize> {
        let names: Vec<String> = (1..=count).map(|number| format!("10.0.0.{number}:6379")).collect();
        let points = HashRing::new(&names);
        (0..10_000).map(|number| points.node_of(&format!("deploy/{number}"))).collect()
    }

    /// The assignment of keys must never change. The expected values come from another implementation, in Python,
    /// which sorts the points and searches them.
    #[test]
    fn keys_are_assigned_as_in_another_implementation() {
        let names = ["a.example:6379", "b.example:6379", "c.example:7000", "[2001:db8::1]:6379"];
        let points = HashRing::new(&names.map(str::to_owned));
        let owners = [
            ("nightly", 0),
            ("deploy/prod", 3),
            ("backup", 1),
            ("größer", 2),
            ("{x}%", 3),
            ("a", 1),
            ("report 1", 1),
            ("schema", 0),
            // This key's position is after the last point, so the first point follows it.
            ("wrap3734", 1),
        ];
        for (key, node) in owners {
            assert_eq!(points.node_of(key), node, "{key}");
        }
    }

    #[test]
    fn keys_are_spread_evenly_and_a_new_node_takes_its_share_from_all_others() {
        // The other implementation gives these sizes. With 10,000 keys no node has more than 1.09 times its share.
        let known: [&[usize]; 3] =
            [&[3430, 3218, 3352], &[2134, 1913, 1895, 2057, 2001], &[1331, 1185, 1150, 1355, 1229, 1186, 1248, 1316]];
        for sizes in known {
            let count = sizes.len();
            let (before, after) = (spread(count), spread(count + 1));
            let of = |node: usize| before.iter().filter(|owner| **owner == node).count();
            assert_eq!((0..count).map(of).collect::<Vec<_>>(), sizes);
            let moved: Vec<usize> = (0..10_000).filter(|index| before[*index] != after[*index]).collect();
            assert!(moved.iter().all(|index| after[*index] == count), "keys move between nodes that were there before");
            let share = 10_000 / (count + 1);
            assert!((share * 85..=share * 115).contains(&(moved.len() * 100)), "{count}: {} of {share}", moved.len());
        }
    }

    #[test]
    fn the_order_of_the_node_list_does_not_matter() {
        let names = |order: [u8; 4]| order.map(|number| format!("h{number}:6379"));
        let (one, other) = (names([1, 2, 3, 4]), names([3, 1, 4, 2]));
        let (points, turned) = (HashRing::new(&one), HashRing::new(&other));
        for number in 0..1_000 {
            let key = format!("k{number}");
            assert_eq!(one[points.node_of(&key)], other[turned.node_of(&key)], "{key}");
        }
    }
}
