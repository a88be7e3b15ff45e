//! The simulated probe, alarm process and report process. Each takes the steps of the real one, without its rare cases.

use std::collections::BTreeSet;
use std::time::Duration;

use super::scenario::SECOND;
use super::world::{Child, Delivered, skew};
use crate::job::simulation::run::{Store, request};
use crate::job::{Clocks, HostGroup, JobState, Message, Reason, Sent, Shortage, SilentLoop};
use crate::model::{
    AcquireRequest, CommandExit, Decision, HostReport, JobNote, Key, Mode, OwnerInfo, Record, Timestamp,
};
use crate::scheduler::alarm_process::{Delivery, Receipt};
use crate::scheduler::fault::Fault;
use crate::scheduler::inspection::{Answer, Facts, Health, ProbeRequest, Question};
use crate::scheduler::jobs::Job;
use crate::scheduler::machine::Event;
use crate::scheduler::notification::{Notification, Subject};
use crate::scheduler::report_process::{Census, ReportTask};
use crate::store::Edit;

/// How long the lock of an alarm lasts.
const LOCK_TTL: Duration = Duration::from_secs(75);

impl Child<'_> {
    /// Returns the record of a job, the record of its side leases, and the clocks.
    fn records_of(&self, job: &Job) -> (Record, Option<Record>, Clocks) {
        let side = job.overlaps().then(|| self.world.at(&Key::of_side_leases(&job.key), |side| side.record.clone()));
        self.world.at(&job.key, |store| (store.record.clone(), side, store.clocks(skew(self.host))))
    }

    /// The first thread of a probe.
    pub(super) async fn look(&self, questions: &[Question], health: Health) {
        let answer = |answer| self.send(Event::Probe(self.id, answer));
        let jobs = questions.iter().map(|question| &self.jobs.all[question.index]);
        let read = match self.request(|| jobs.clone().map(|job| self.records_of(job)).collect::<Vec<_>>()).await {
            Ok(read) => read,
            Err(fault) => return answer(Answer::Finished(Some(fault))),
        };
        answer(Answer::Connected);
        let mut inspections = Vec::new();
        for ((question, job), (record, side, clocks)) in questions.iter().zip(jobs).zip(read) {
            let facts = Facts { record, side, clocks, has_paused_key: false, others_wait: &|| false };
            inspections.push(question.inspect(job, facts, health));
        }
        inspections.sort_by_key(|inspection| !inspection.is_urgent());
        let mut result = Ok(());
        for inspection in inspections {
            let key = &inspection.job.key;
            for edit in &inspection.writes {
                if result.is_ok() {
                    result = self.edit(key, |store| apply(edit, store)).await;
                }
            }
            answer(match &result {
                Err(fault) if !inspection.writes.is_empty() => {
                    Answer::Failed { key: key.clone(), fault: fault.clone() }
                }
                _ => inspection.answer,
            });
        }
        answer(Answer::Finished(None));
    }

    /// The second thread of a probe.
    pub(super) async fn read_again(&self, questions: &[Question]) {
        while let ProbeRequest::ReadAgain(keys) = self.receive().await {
            let still_asks = |key: &Key| {
                let question = questions.iter().find(|it| self.jobs.all[it.index].key == *key).expect("it has the job");
                let job = &self.jobs.all[question.index];
                let (record, _, clocks) = self.records_of(job);
                question.still_asks(job, &record, clocks)
            };
            let read = self.request(|| keys.iter().map(still_asks).collect::<Vec<_>>()).await;
            for (key, asks) in keys.iter().zip(read.unwrap_or_else(|_| vec![true; keys.len()])) {
                if !asks {
                    self.world.note("second read without a run");
                }
                self.send(Event::Probe(self.id, Answer::StillDue { key: key.clone(), asks }));
            }
        }
        self.step().await;
    }

    /// An alarm process.
    pub(super) async fn notify(&self, notification: &Notification, may_log_in: bool) {
        let is_shared = matches!(notification.subject, Subject::Job(_) | Subject::Group(_) | Subject::Incident(_));
        let shared = if may_log_in && is_shared { Some(self.notify_once(notification).await) } else { None };
        let has_store_failed = matches!(shared, Some(Err(_)));
        let delivery = match shared {
            Some(Ok(delivery)) => delivery,
            _ if matches!(notification.subject, Subject::Job(Message::Recovery(_))) => Delivery::Needless,
            _ => self.run_command(notification, None, BTreeSet::new()).await,
        };
        self.send(Event::Alarm(self.id, Receipt { delivery, has_store_failed }));
    }

    async fn notify_once(&self, notification: &Notification) -> Result<Delivery, Fault> {
        let lock = match &notification.subject {
            Subject::Incident(incident) => incident.lock.clone(),
            _ => Key::of_alarm(notification.keys[0].as_str().as_bytes()),
        };
        let acquire = |store: &mut Store| {
            let request = request(store.new_lease(), &OwnerInfo::default(), LOCK_TTL);
            matches!(store.record.acquire(&store.now, &request), Decision::Granted { .. }).then_some(request.lease)
        };
        let Some(lease) = self.edit(&lock, acquire).await? else { return Ok(Delivery::Busy) };
        let (at, needless, marks) = self.request(|| self.review(notification, &lock)).await?;
        let delivery = if marks.is_empty() {
            Delivery::Needless
        } else {
            self.run_command(notification, Some(at), needless).await
        };
        // Without its marks the alarm may come twice, and the lock ends by itself.
        for (key, sent) in marks.iter().filter(|_| matches!(delivery, Delivery::Sent { .. })) {
            for mark in sent.marks() {
                let _ = self.edit(key, |store| store.record.note_job(&store.now, &JobNote::Mark(mark))).await;
            }
        }
        let _ = self.edit(&lock, |store| store.record.release(&store.now, lease, None)).await;
        Ok(delivery)
    }

    /// Returns the time, the places of the needless messages, and the marks for the other ones.
    fn review(&self, notification: &Notification, lock: &Key) -> (Timestamp, BTreeSet<usize>, Vec<(Key, Sent)>) {
        let now = self.now();
        let (mut needless, mut marks) = (BTreeSet::new(), Vec::new());
        if let Subject::Incident(incident) = &notification.subject
            && !self.world.at(lock, |store| Shortage::stored(&store.record, now).is_after(incident.since))
        {
            marks.push((lock.clone(), Sent::of_alarm_at(now, false)));
        }
        for (index, (key, message)) in notification.keys.iter().zip(notification.messages()).enumerate() {
            let job = self.jobs.all.iter().find(|job| job.key == *key).expect("the file keeps its jobs");
            let (mut record, side, _) = self.records_of(job);
            side.inspect(|side| record.join(side));
            if message.is_needed(JobState::of(&record, now)) {
                marks.push((key.clone(), message.sent(now, notification.sequel(job))));
            } else {
                needless.insert(index);
            }
        }
        (now, needless, marks)
    }

    async fn run_command(
        &self,
        notification: &Notification,
        at: Option<Timestamp>,
        needless: BTreeSet<usize>,
    ) -> Delivery {
        self.sleep(self.world.up_to(SECOND * 3)).await;
        if self.world.has_fault(15) {
            self.world.note("failed alarm command");
            return Delivery::Failed("exit 1".into());
        }
        self.world.note(match notification.subject {
            Subject::Job(Message::Alarm(alarm)) if alarm.reason == Reason::RanOn => {
                "alarm for a command that has run on"
            }
            Subject::Job(Message::Alarm(alarm)) if alarm.is_past => "alarm after a success",
            Subject::Incident(_) => "alarm for a silent host",
            _ if notification.is_recovery => "recovery",
            _ => "alarm",
        });
        let keys = notification.keys.iter().enumerate().filter(|(index, _)| !needless.contains(index));
        self.world.log.borrow_mut().messages.push(Delivered {
            at: self.now(),
            keys: keys.map(|(_, key)| key.clone()).collect(),
            reason: notification.reason(),
            is_recovery: notification.is_recovery,
            summary: notification.text.summary.clone(),
        });
        Delivery::Sent { at, needless }
    }

    /// A report process.
    pub(super) async fn report(&self, task: &ReportTask) {
        let key = Key::of_hosts(&Key::parse(HostReport::NO_GROUP).expect("it is a key"));
        let host = format!("host{}", self.host);
        let exchange = |store: &mut Store| {
            let is_own = |info: &OwnerInfo| {
                info.host == host && info.host_report.as_ref().is_some_and(|it| it.since == task.since)
            };
            let old = store.record.holders.iter().find(|holder| is_own(&holder.info)).cloned();
            let is_same = old.as_ref().is_some_and(|old| old.info.host_report.as_deref() == task.report.as_ref());
            if let Some(report) = task.report.clone().filter(|_| !is_same) {
                let info =
                    OwnerInfo { host: host.clone(), host_report: Some(Box::new(report)), ..OwnerInfo::default() };
                let request =
                    AcquireRequest { mode: Mode::Shared, ..request(store.new_lease(), &info, HostReport::TTL) };
                store.record.acquire(&store.now, &request);
            }
            match &old {
                Some(old) if is_same => drop(store.record.renew(&store.now, old.lease, HostReport::TTL)),
                Some(old) => drop(store.record.release(
                    &store.now,
                    old.lease,
                    Some(CommandExit { exit: Some(0), ..CommandExit::default() }),
                )),
                None => {}
            }
            task.report.as_ref()?;
            let count = task.shortage.count(&HostGroup::of(&store.record, store.now)?, old.is_some());
            Some(Census { count, now: store.now, sent: [].into(), silent: SilentLoop::find(&store.record, store.now) })
        };
        let answer = self.edit(&key, exchange).await;
        self.send(Event::Report(self.id, answer));
    }
}

fn apply(edit: &Edit, store: &mut Store) {
    match edit {
        Edit::SetSchedule(schedule) => store.record.set_schedule(schedule),
        Edit::NoteJob(note) => drop(store.record.note_job(&store.now, note)),
        _ => unreachable!("a probe makes no other edit"),
    }
}
