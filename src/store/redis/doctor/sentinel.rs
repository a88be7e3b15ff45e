//! Checks whether the sentinels replace a dead master in time, and whether every client finds the new one.

use std::time::Duration;

use redis::Value;

use super::nodes::each_once;
use super::{MIN_VOTERS, distinct, is_replaced_too_late, span};
use crate::codes::FindingId;
use crate::os::clock::BootInstant;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::net::cancel::CancelToken;
use crate::store::net::tls::TlsConfig;
use crate::store::redis::RedisStore;
use crate::store::redis::address::{Endpoint, Sentinels};
use crate::store::redis::connection::Connection;
use crate::store::redis::error::{RequestError, server_message};
use crate::store::redis::fan_out::fan_out;
use crate::store::redis::sentinel::{field, master_queries, parse_master};

/// What a sentinel reports about the master.
struct MasterView {
    sentinel: Endpoint,
    master: Endpoint,
    reply: Value,
}

impl MasterView {
    fn number(&self, name: &str) -> Option<u64> {
        field(&self.reply, name)?.parse().ok()
    }

    fn down_after(&self) -> Option<Duration> {
        self.number("down-after-milliseconds").map(Duration::from_millis)
    }

    /// Returns the number of known sentinels, including this one.
    fn sentinels(&self) -> usize {
        self.number("num-other-sentinels")
            .and_then(|others| usize::try_from(others).ok())
            .map_or(0, |others| others + 1)
    }
}

impl RedisStore {
    /// Checks the master, and what its sentinels report.
    pub(super) fn check_sentinel_store(
        &self,
        sentinels: &Sentinels,
        silence: Duration,
    ) -> Result<Diagnosis, RequestError> {
        let master = self.router.server_of(0, BootInstant::now().after(self.timeout))?;
        let mut found = Diagnosis::default();
        found.know("master", master.to_string());
        self.check_sentinels(sentinels, silence, &mut found)?;
        let (of_master, info) = self.check_server(&master, 0)?;
        found.facts.extend(of_master.facts);
        found.findings.extend(of_master.findings);
        let replicas = info.map_or_default(|info| info.replicas());
        let pairs: Vec<_> = replicas.into_iter().map(|replica| (master.clone(), replica)).collect();
        found.findings.extend(self.compare_clocks(&pairs)?);
        Ok(found)
    }

    fn check_sentinels(
        &self,
        sentinels: &Sentinels,
        silence: Duration,
        found: &mut Diagnosis,
    ) -> Result<(), RequestError> {
        let Sentinels { endpoints, access, master } = sentinels;
        let tls = TlsConfig::default();
        let answers = fan_out(endpoints, |sentinel| {
            let until = BootInstant::now().after(self.timeout);
            let mut connection = Connection::open(sentinel, access, &tls, &CancelToken::default(), until.left())?;
            let mut replies = connection.ask(&master_queries(master), until.left())?;
            Ok::<_, RequestError>((parse_master(&replies)?, replies.pop().ok_or(RequestError::Protocol)?))
        })?;
        let mut views = Vec::new();
        let mut answered = 0;
        for (sentinel, answer) in endpoints.iter().zip(answers) {
            answered += usize::from(answer.is_ok());
            let name = self.address.name_of(sentinel);
            found.findings.extend(match answer {
                Err(failure) => Some(does_not_answer(&self.store_error(failure.at_server(sentinel)).message)),
                Ok((None, _)) => Some(does_not_know_master(&name, master)),
                Ok((Some(_), Value::ServerError(error))) => {
                    let message = self.address.without_password(&server_message(&error));
                    Some(refuses_state(&name, &message, access.user.as_deref()))
                }
                Ok((Some((_, master)), reply)) => {
                    views.push(MasterView { sentinel: sentinel.clone(), master, reply });
                    None
                }
            });
        }
        let quorum = distinct(views.iter().filter_map(|view| view.number("quorum")).map(|quorum| quorum.to_string()));
        let quorum = if quorum.is_empty() { quorum } else { format!(", quorum {quorum}") };
        found.know("sentinels", format!("{answered} of {} answer{quorum}", endpoints.len()));
        let down_after = distinct(views.iter().filter_map(MasterView::down_after).map(span));
        if !down_after.is_empty() {
            found.know("down_after", down_after);
        }
        found.findings.extend(disagree(&views));
        found.findings.extend(is_only_one_in_url(&views, endpoints.len()));
        let findings_of = |view: &MasterView| {
            (self.address.name_of(&view.sentinel), weak_points(view, master, endpoints.len(), silence))
        };
        found.findings.extend(each_once(views.iter().map(findings_of).collect()));
        Ok(())
    }
}

fn does_not_answer(message: &str) -> Finding {
    Finding::warning(
        FindingId::SilentSentinel,
        message,
        "replacing a dead master needs a majority of the sentinels, and dlock needs at least one to find the master",
        "check that the sentinel runs, that its address and password are correct, and that this machine can connect to \
         it",
    )
}

fn does_not_know_master(sentinel: &str, master: &str) -> Finding {
    Finding::warning(
        FindingId::UnknownMaster,
        format!("{sentinel} knows no master '{master}'"),
        "this sentinel helps neither to find the master nor to replace it",
        format!("run 'SENTINEL MONITOR {master} …' on it, as on the other sentinels, or remove it from the URL"),
    )
}

fn refuses_state(sentinel: &str, message: &str, user: Option<&str>) -> Finding {
    let user = user.unwrap_or("default");
    Finding::warning(
        FindingId::SentinelNotTold,
        format!(
            "{sentinel} refuses 'sentinel master' ('{message}'), so dlock cannot check its quorum, its \
             down-after-milliseconds and the sentinels and replicas that it knows"
        ),
        "a setting that dlock cannot check may cause lost locks; if sentinels name different masters, dlock cannot \
         tell which one is current",
        format!("run 'ACL SETUSER {user} +sentinel|get-master-addr-by-name +sentinel|master' on each sentinel"),
    )
}

fn disagree(views: &[MasterView]) -> Option<Finding> {
    let mut masters: Vec<String> = views.iter().map(|view| view.master.to_string()).collect();
    masters.sort_unstable();
    masters.dedup();
    (masters.len() > 1).then(|| {
        Finding::warning(
            FindingId::SentinelsDisagree,
            format!("the sentinels name different masters: {}", masters.join(", ")),
            "clients that use different masters can hold the same key at the same time",
            "wait if a failover is in progress; otherwise run 'SENTINEL REMOVE' and 'SENTINEL MONITOR' on the \
             sentinels that name the wrong master",
        )
    })
}

fn is_only_one_in_url(views: &[MasterView], in_url: usize) -> Option<Finding> {
    let known = views.iter().map(MasterView::sentinels).max()?;
    (in_url == 1 && known > 1).then(|| {
        Finding::warning(
            FindingId::OneSentinelInUrl,
            format!("the URL names one sentinel of {known}"),
            "if that sentinel is down, dlock cannot find the master: it cannot acquire locks, and loses all leases \
             after a failover",
            "name all sentinels in the URL: 'redis+sentinel://HOST,HOST,HOST/MASTER'",
        )
    })
}

/// Returns findings about a sentinel's configuration.
fn weak_points(view: &MasterView, master: &str, in_url: usize, silence: Duration) -> Vec<Finding> {
    let known = view.sentinels().max(in_url);
    let quorum = view.number("quorum").and_then(|quorum| usize::try_from(quorum).ok());
    let few = (known < MIN_VOTERS).then(|| {
        let many =
            if known == 1 { "there is only 1 sentinel".into() } else { format!("there are only {known} sentinels") };
        Finding::warning(
            FindingId::FewSentinels,
            many,
            "if one sentinel is down, the others have no majority, and no replica can take over from a dead master",
            "run three or more sentinels, each on a separate machine",
        )
    });
    let hasty = (quorum == Some(1)).then(|| {
        Finding::warning(
            FindingId::QuorumOfOne,
            "the sentinel quorum is 1",
            "one sentinel that cannot reach the master can start a failover, even if all others reach it; that can \
             lose the most recent locks while their holders still run",
            format!(
                "run 'SENTINEL SET {master} quorum 2' on each sentinel; with more than three sentinels, use more than \
                 half of their number"
            ),
        )
    });
    let never = quorum.filter(|quorum| *quorum > known).map(|quorum| {
        Finding::warning(
            FindingId::QuorumTooLarge,
            format!("the sentinel quorum is {quorum}, but there are only {known} sentinels"),
            "the sentinels can never agree that the master is dead, so no replica takes over",
            format!("run 'SENTINEL SET {master} quorum {}' on each sentinel", known / 2 + 1),
        )
    });
    let single = (view.number("num-slaves") == Some(0)).then(|| {
        Finding::warning(
            FindingId::NoReplica,
            "the master has no replica",
            "if the master dies, no server takes over, and all leases are lost",
            "add one replica, or better two, each on a separate machine",
        )
    });
    let late =
        view.down_after().and_then(|after| is_replaced_too_late("down-after-milliseconds", after, after, silence));
    [few, hasty, never, single, late].into_iter().flatten().collect()
}
