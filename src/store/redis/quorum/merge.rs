//! Merges the records that several nodes have of one key.

use std::collections::VecDeque;

use super::pauses;
use super::tally::majority;
use crate::model::{Event, EventKind, Holder, Level, MAX_EVENTS, Record, Timestamp, Waiter};

/// Merges the records of the nodes that answered. The quorum has `nodes` nodes.
///
/// The result contains what a majority may have, where a node that did not answer may have anything. Returns `None` if
/// no node has a record.
pub(super) fn merge(nodes: usize, seen: Vec<Option<Record>>) -> Option<Record> {
    let silent = nodes - seen.len();
    let mut records: Vec<Record> = seen.into_iter().flatten().collect();
    if let Some(forgotten) = records.iter().filter_map(|record| record.forgotten).max() {
        for record in &mut records {
            record.catch_up_with(forgotten);
        }
    }
    // All fields that are not merged come from the record with the highest fence.
    records.sort_by_key(|record| std::cmp::Reverse(record.fence));
    let mut merged = records.first()?.clone();
    let may_be_majority = |count: usize| count + silent >= majority(nodes);
    merged.holders = pauses::in_force(nodes, &records.iter().collect::<Vec<_>>());
    merged.holders.extend(holders(&records, may_be_majority));
    merged.holders.sort_by_key(|holder| holder.pause.is_some());
    merged.queue = queue(&records, &merged.holders);
    merged.events = events(&records, may_be_majority).into();
    merged.keep_success(latest(&records, Record::last_success));
    merged.secondary_success = records.iter().filter_map(|record| record.secondary_success).max();
    merged.scheduled_success = latest(&records, |record| record.scheduled_success.as_deref()).map(Box::new);
    merged.attempt = latest(&records, |record| record.attempt.as_deref()).map(Box::new);
    merged.starts =
        records.iter().filter_map(|record| record.starts.clone()).max_by_key(|starts| (starts.fence, starts.count));
    merged.dismissed = records.iter().filter_map(|record| record.dismissed.clone()).max_by_key(|it| it.until);
    for mark in records.iter().flat_map(|record| &record.marks) {
        merged.raise(mark);
    }
    merged.schedule = records.iter().filter_map(|record| record.schedule.clone()).max_by_key(|schedule| schedule.at);
    // A minority may have missed that the key was forgotten, or that a grant was taken back.
    let has_reached = |number: &u64| records.iter().filter(|record| record.sequence >= Some(*number)).count();
    merged.sequence =
        records.iter().filter_map(|record| record.sequence).filter(|number| may_be_majority(has_reached(number))).max();
    merged.removed = records.iter().flat_map(|record| &record.removed).cloned().collect();
    // Each node has noted most of them, and one of them the latest.
    let last = |events: &Vec<Event>| events.last().map(|event| event.at);
    merged.interventions =
        records.iter().map(|record| record.interventions.clone()).max_by_key(last).unwrap_or_default();
    merged.merge_owners(&records);
    merged.keep_latest_refusals(&records);
    let counters = records.iter().map(|record| &record.counters);
    merged.counters.grants = counters.clone().map(|counters| counters.grants).max().unwrap_or_default();
    merged.counters.expiries = counters.clone().map(|counters| counters.expiries).max().unwrap_or_default();
    merged.counters.evictions = counters.map(|counters| counters.evictions).max().unwrap_or_default();
    merged.merge_tallies(&records, may_be_majority);
    Some(merged)
}

fn holders(records: &[Record], may_be_majority: impl Fn(usize) -> bool) -> Vec<Holder> {
    let mut holders: Vec<(usize, Holder)> = Vec::new();
    for hold in records.iter().flat_map(|record| &record.holders).filter(|hold| hold.pause.is_none()) {
        match holders.iter_mut().find(|(_, known)| (known.lease, known.fence) == (hold.lease, hold.fence)) {
            Some((count, known)) => {
                *count += 1;
                known.revoked |= hold.revoked;
                (known.attended, known.entered) = (known.attended || hold.attended, known.entered || hold.entered);
                // A node that lost the lease was granted it again later.
                known.granted_at = known.granted_at.min(hold.granted_at);
                known.asked_at = known.asked_at.min(hold.asked_at);
                for level in &hold.levels {
                    if known.levels.iter().all(|other| other.id != level.id) {
                        known.levels.push(level.clone());
                    }
                }
            }
            None => holders.push((1, hold.clone())),
        }
    }
    holders.retain(|(count, _)| may_be_majority(*count));
    for (_, hold) in &mut holders {
        let (lease, fence) = (hold.lease, hold.fence);
        let same = records
            .iter()
            .flat_map(|record| &record.holders)
            .filter(|other| (other.lease, other.fence) == (lease, fence));
        let levels: Vec<&Level> = same.flat_map(|other| &other.levels).collect();
        let copies = |id| levels.iter().filter(move |other| other.id == id);
        // A node may learn late that a level was released or renewed.
        hold.levels.retain(|level| may_be_majority(copies(level.id).count()));
        for level in &mut hold.levels {
            let ends = || copies(level.id).filter_map(|other| other.until);
            level.until = ends().filter(|end| may_be_majority(ends().filter(|other| other >= end).count())).max();
        }
    }
    holders.sort_by_key(|(count, hold)| (std::cmp::Reverse(*count), hold.fence));
    holders.into_iter().map(|(_, hold)| hold).collect()
}

/// Returns the waiters of all nodes that do not hold the key, ordered by the median time of their requests.
fn queue(records: &[Record], holders: &[Holder]) -> Vec<Waiter> {
    let mut queue: Vec<(Waiter, Vec<Timestamp>)> = Vec::new();
    for waiter in records.iter().flat_map(|record| &record.queue) {
        match queue.iter_mut().find(|(known, _)| known.lease == waiter.lease) {
            Some((_, since)) => since.push(waiter.asked_at),
            None => queue.push((waiter.clone(), vec![waiter.asked_at])),
        }
    }
    queue.retain(|(waiter, _)| records.iter().all(|record| record.removal(waiter.lease).is_none()));
    queue.retain(|(waiter, _)| holders.iter().all(|hold| hold.lease != waiter.lease));
    queue.sort_by_cached_key(|(waiter, since)| (median(since.iter().copied()), waiter.lease));
    queue.into_iter().map(|(waiter, _)| waiter).collect()
}

fn events(records: &[Record], may_be_majority: impl Fn(usize) -> bool) -> VecDeque<Event> {
    let mut events: Vec<(Event, Vec<Timestamp>)> = Vec::new();
    for event in records.iter().flat_map(|record| &record.events) {
        match events.iter_mut().find(|(known, _)| known.tells_the_same_as(event)) {
            Some((known, at)) => {
                at.push(event.at);
                // A node that did not know the waiter reports that it did not wait.
                if known.micros == 0 {
                    known.micros = event.micros;
                }
                known.ending = known.ending.take().or_else(|| event.ending.clone());
                known.by = known.by.take().or_else(|| event.by.clone());
            }
            None => events.push((event.clone(), vec![event.at])),
        }
    }
    events.retain(|(_, at)| may_be_majority(at.len()));
    let dated = |(mut event, at): (Event, Vec<Timestamp>)| {
        event.at = median(at.into_iter());
        event
    };
    let mut events: Vec<Event> = events.into_iter().map(dated).collect();
    // One node may have noticed an end before another one noticed the grant.
    events.sort_by_key(|event| (event.at, event.fence, event.kind != EventKind::Granted));
    events.drain(..events.len().saturating_sub(MAX_EVENTS));
    events.into()
}

/// Returns the latest of the events that `pick` takes from each node, with the median of its times.
fn latest(records: &[Record], pick: impl Fn(&Record) -> Option<&Event>) -> Option<Event> {
    let events = || records.iter().filter_map(&pick);
    let mut latest = events().max_by_key(|event| event.fence)?.clone();
    latest.at = median(events().filter(|event| event.tells_the_same_as(&latest)).map(|event| event.at));
    Some(latest)
}

/// Returns the median, so that a single wrong clock does not matter.
pub(super) fn median(stamps: impl Iterator<Item = Timestamp>) -> Timestamp {
    let mut stamps: Vec<Timestamp> = stamps.collect();
    stamps.sort_unstable();
    stamps.get(stamps.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::merge;
    use crate::model::{AcquireRequest, CommandExit, Key, LeaseId, Mode, OwnerInfo, Record, Timestamp, WaitMode};

    /// Returns the records of a key that is cooling. Two of three nodes know that the command has ended.
    fn cooling() -> Vec<Option<Record>> {
        let lease = LeaseId::new([1; 16]);
        let ask = AcquireRequest {
            lease,
            level: lease,
            mode: Mode::Exclusive,
            ttl: Some(Duration::from_secs(30)),
            wait_mode: WaitMode::None,
            if_fence: None,
            proposal: None,
            min_hold: Duration::from_secs(3600),
            max_reentry: 0,
            attended: true,
            info: OwnerInfo::default(),
        };
        let now = Timestamp::from_micros(1_000_000);
        let mut held = Record::new(Key::parse("k").expect("a key"));
        held.acquire(&now, &ask);
        let mut given_back = held.clone();
        given_back.release(&now, lease, Some(CommandExit::default()));
        vec![Some(held), Some(given_back.clone()), Some(given_back)]
    }

    #[test]
    fn a_release_counts_once_a_majority_knows_of_it() {
        let record = merge(3, cooling()).expect("there is one");
        assert!(record.holders[0].is_cooling(), "{record:?}");
        // The silent node may be as late as the first one.
        let record = merge(3, cooling()[..2].to_vec()).expect("there is one");
        assert!(!record.holders[0].is_cooling(), "{record:?}");
    }

    /// Returns the record of a node that has noted the success of a scheduled run at this time.
    fn succeeded_at(micros: u64) -> Option<Record> {
        let mut record = cooling().swap_remove(1)?;
        let mut success = record.events.back()?.clone();
        success.at = Timestamp::from_micros(micros);
        record.scheduled_success = Some(Box::new(success.clone()));
        record.attempt = Some(Box::new(success));
        Some(record)
    }

    #[test]
    fn the_times_of_a_job_are_the_median_of_the_nodes() {
        let mut records = [1, 2_000_000, 9_000_000_000].map(succeeded_at);
        for _ in 0..records.len() {
            let record = merge(3, records.to_vec()).expect("there is one");
            let times = [record.scheduled_success, record.attempt].map(|event| event.map(|event| event.at));
            assert_eq!(times, [Some(Timestamp::from_micros(2_000_000)); 2]);
            records.rotate_left(1);
        }
    }

    #[test]
    fn a_lease_lasts_as_long_as_a_majority_may_have_it() {
        let [old, renewed, ahead] = [2, 60, 9000].map(|seconds| Some(Timestamp::from_micros(seconds * 1_000_000)));
        let record_with = |until: &Option<Timestamp>| {
            let mut record = cooling().swap_remove(0)?;
            record.holders[0].levels[0].until = Some((*until)?);
            Some(record)
        };
        // `None` stands for a node that has lost its data. Nodes that are not listed are silent.
        for (nodes, mut answers, end) in [
            (3, vec![old, renewed, renewed], renewed),
            (3, vec![ahead, renewed, renewed], renewed),
            (3, vec![old, renewed, None], old),
            (3, vec![old, renewed], renewed),
            (5, vec![old, old, renewed], renewed),
        ] {
            for _ in 0..answers.len() {
                let record = merge(nodes, answers.iter().map(record_with).collect()).expect("there is one");
                assert_eq!(record.holders[0].levels[0].until, end, "{answers:?} of {nodes} nodes");
                answers.rotate_left(1);
            }
        }
    }

    #[test]
    fn a_wait_is_known_if_one_node_knew_the_waiter() {
        let mut records = cooling();
        records[1].as_mut().expect("there is one").events[0].micros = 7;
        assert_eq!(merge(3, records).expect("there is one").events[0].micros, 7);
    }
}
