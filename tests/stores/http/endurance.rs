//! Ten minutes of faults.

use std::thread;
use std::time::{Duration, Instant};

use dlock::os::clock::jitter;
use nix::sys::signal::Signal;

use crate::support::journal::Journal;
use crate::support::wall_clock::WallClock;
use crate::support::{Running, Store};

const LENGTH: Duration = Duration::from_secs(600);

mod no_holders_overlap_despite_kills_freezes_restarts_and_wrong_clocks {
    use crate::support::Store;

    // Each start of an API server keeps the processors busy.
    #[cfg(feature = "kubernetes")]
    #[test(all(kubernetes), alone)]
    fn kubernetes() {
        use crate::support::kubernetes::{Server, is_installed};
        let Some(mut server) = is_installed().then(Server::start) else { return };
        super::endure(&Store::on_kubernetes(&server), || {
            server.kill();
            server.start_again();
        });
    }

    #[cfg(feature = "s3")]
    #[test(all(s3), calm)]
    fn s3() {
        use crate::support::s3::{MINIO, Server};
        let Some(mut server) = Server::start(MINIO) else { return };
        super::endure(&Store::on_s3(&server), || {
            server.kill();
            server.start_again();
        });
    }
}

fn endure(store: &Store, mut restart_server: impl FnMut()) {
    let (journal, clock, start) = (Journal::new(store), WallClock::new(store), Instant::now());
    // The kernel frees this lock when the last process of a command has ended.
    let (inside, overlaps) = (store.path("inside"), store.path("overlaps"));
    let guard = format!("exec 9>'{}'; flock -n 9 || echo >>'{}'", inside.display(), overlaps.display());
    let client = |shift: i64| {
        let mut faults = 0;
        for round in (0..).take_while(|_| start.elapsed() < LENGTH) {
            let is_faulty = round % 3 == 2;
            // A command that is hit ignores SIGTERM, and would outlast its lease.
            let body = if is_faulty { "trap '' TERM; echo ready; sleep 20" } else { "sleep 0.2" };
            let script = format!("{guard}; {}", journal.visit("run", body));
            let mut dlock = store.dlock(&["run", "--ttl", "4", "-k", "1", "k", "--", "sh", "-c", &script]);
            let mut run = Running::start(clock.shift(&mut dlock, shift));
            if is_faulty && run.read_line().is_some() {
                faults += 1;
                thread::sleep(jitter(Duration::from_secs(2)));
                run.signal(if round % 2 == 0 { Signal::SIGKILL } else { Signal::SIGSTOP });
                thread::sleep(jitter(Duration::from_secs(12)));
                run.signal(Signal::SIGCONT);
                run.signal(Signal::SIGTERM);
            }
            run.finish();
        }
        faults
    };
    let (mut restarts, client) = (0, &client);
    let faults: u32 = thread::scope(|scope| {
        let clients = [-600, -600, 0, 0, 600, 600].map(|shift| scope.spawn(move || client(shift)));
        while start.elapsed() + Duration::from_secs(60) < LENGTH {
            thread::sleep(Duration::from_secs(30) + jitter(Duration::from_secs(30)));
            restart_server();
            restarts += 1;
            harness::finish_round();
        }
        clients.into_iter().map(|client| client.join().expect("a client")).sum()
    });
    let fences = journal.fences();
    super::note(store, &format!("{} grants, {faults} kills and freezes, {restarts} restarts", fences.len()));
    assert!(!overlaps.exists(), "commands have overlapped");
    assert!(fences.len() > 50 && fences.is_sorted_by(|earlier, later| earlier < later), "{fences:?}");
}
