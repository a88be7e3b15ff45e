//! Random trees of processes, with each way in which a run ends. The next holder tells which of them it finds alive.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::{self, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM};
use nix::sys::signal::{kill, killpg};
use nix::unistd::Pid;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::TestRunner;

use crate::support::{Running, Store, await_number, has, is_alive, property, state, wait_for};

/// The start of the command. `node` forks a process with a number, which writes its id to a file and runs until the test ends.
const PRELUDE: &str = r#"
    use POSIX;
    sub tell_id { open my $file, ">", "$_[0].new"; print $file "$$\n"; close $file; rename "$_[0].new", $_[0] }
    sub node {
        my ($number, $place, $has_output, $is_deaf, $is_orphan, $children) = @_;
        if (my $child = fork) { waitpid $child, 0 if $is_orphan; return }
        _exit 0 if $is_orphan and fork;
        $SIG{$_} = $is_deaf ? "IGNORE" : "DEFAULT" for qw(TERM INT QUIT HUP);
        $children->();
        setpgid 0, 0 if $place eq "Group";
        setsid if $place eq "Session";
        unless ($has_output) { open STDOUT, ">/dev/null"; open STDERR, ">/dev/null" }
        tell_id $number;
        select undef, undef, undef, 0.05 while -e $number;
        _exit 0;
    }
"#;

/// Where a process goes after it has started its children.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    Same,
    Group,
    Session,
}

#[derive(Clone, Debug)]
struct Node {
    place: Place,
    has_output: bool,
    /// Whether it ignores all requests to end.
    is_deaf: bool,
    is_orphan: bool,
    children: Vec<Node>,
}

#[derive(Clone, Copy, Debug)]
enum Ending {
    Exit,
    /// The command answers the signal with an exit code, after it has started a server.
    Trap {
        signal: Signal,
        is_for_group: bool,
    },
    /// The command dies of the signal, or dlock does.
    Death {
        signal: Signal,
        is_for_group: bool,
    },
}

fn nodes(depth: u32) -> BoxedStrategy<Vec<Node>> {
    let children = if depth > 1 { nodes(depth - 1) } else { Just(Vec::new()).boxed() };
    let place = select(&[Place::Same, Place::Same, Place::Group, Place::Session][..]);
    let node = (place, any::<[bool; 3]>(), children).prop_map(|(place, [has_output, is_deaf, is_orphan], children)| {
        Node { place, has_output, is_deaf, is_orphan, children }
    });
    prop::collection::vec(node, usize::from(depth == 3)..3).boxed()
}

fn endings() -> impl Strategy<Value = Ending> {
    let trap = (select(&[SIGTERM, SIGINT, SIGQUIT, SIGHUP][..]), any::<bool>());
    let death = (select(&[SIGTERM, SIGINT, SIGKILL][..]), any::<bool>());
    prop_oneof![
        1 => Just(Ending::Exit),
        2 => trap.prop_map(|(signal, is_for_group)| Ending::Trap { signal, is_for_group }),
        1 => death.prop_map(|(signal, is_for_group)| Ending::Death { signal, is_for_group }),
    ]
}

/// Returns the Perl that starts the nodes, and adds them to the list of `all`. Their place there is their number.
fn source<'a>(nodes: &'a [Node], all: &mut Vec<&'a Node>) -> String {
    let mut text = String::new();
    for node in nodes {
        let number = all.len();
        all.push(node);
        let [has_output, is_deaf, is_orphan] = [node.has_output, node.is_deaf, node.is_orphan].map(u8::from);
        let (place, children) = (node.place, source(&node.children, all));
        write!(text, "node {number}, '{place:?}', {has_output}, {is_deaf}, {is_orphan}, sub {{ {children} }};")
            .expect("a string grows");
    }
    text
}

fn check(tree: &[Node], ending: Ending, output: &str) {
    let store = Store::new();
    let mut all = Vec::new();
    let mut script = format!("{PRELUDE} {}", source(tree, &mut all));
    if let Ending::Trap { signal, .. } = ending {
        let name = &signal.as_str()["SIG".len()..];
        write!(script, "$SIG{{{name}}} = sub {{ select undef, undef, undef, 0.1; node 'server', 'Same', 0, 0, 0, sub {{}}; _exit 3 }};")
            .expect("a string grows");
    }
    script.push_str("tell_id 'command'; 1 while <STDIN>");
    let file = File::options().create(true).append(true).open(store.path(output)).expect("a file");
    let mut dlock = store.dlock(&["run", "k", "-k", "0.5", "--", "perl", "-e", &script]);
    dlock.current_dir(store.dir.path()).process_group(0).stdin(Stdio::piped());
    let mut dlock = dlock.stdout(file.try_clone().expect("a copy")).stderr(file).spawn().expect("dlock starts");
    let command = await_number(&store.path("command"));
    let pids: Vec<i32> = (0..all.len()).map(|number| await_number(&store.path(&number.to_string()))).collect();
    let complete = Instant::now();
    let list = pids.iter().map(i32::to_string).collect::<Vec<_>>().join(" ");
    // 4 is the flag of a process that is exiting.
    let look = format!(
        "for pid in {list}; do set -- $(cat /proc/$pid/stat) && [ $((${{9:-4}} & 4)) = 0 ] && echo $pid; done 2>&-; :"
    );
    let next = Running::start(&mut store.dlock(&["run", "k", "-c", &look]));
    store.await_waiting("k", 1);

    let is_in_session = |node: &Node| node.place != Place::Session;
    let is_work = |node: &Node| is_in_session(node) && node.has_output;
    match ending {
        Ending::Exit => {
            drop(dlock.stdin.take());
            wait_for("the end of the command", || state(command).is_none());
            for number in (0..all.len()).filter(|number| is_work(all[*number])) {
                fs::remove_file(store.path(&number.to_string())).expect("the process has written it");
                wait_for("the end of the work", || !is_alive(pids[number]));
            }
        }
        Ending::Trap { signal, is_for_group } | Ending::Death { signal, is_for_group } => {
            // dlock cannot tell a daemon of the last moment from the server of a trap.
            wait_for("a tree that is not new", || complete.elapsed() > Duration::from_millis(50));
            let pid = Pid::from_raw(dlock.id().cast_signed());
            if is_for_group { killpg(pid, signal) } else { kill(pid, signal) }.expect("dlock runs");
        }
    }
    let seen = next.finish().stdout;
    for (node, pid) in all.iter().zip(&pids) {
        let has_lived_on = seen.lines().any(|line| line == pid.to_string());
        match ending {
            Ending::Exit => assert_rule_eq!(has_lived_on, !is_work(node), "{node:?}"),
            Ending::Trap { .. } => assert_rule_eq!(has_lived_on, !is_in_session(node), "{node:?}"),
            Ending::Death { .. } => assert_rule!(!has_lived_on, "{node:?}"),
        }
    }
    // `wait` would close the input of the command.
    let _input = dlock.stdin.take();
    let code = dlock.wait().expect("it is a child").code();
    match ending {
        Ending::Exit => assert_eq!(code, Some(0)),
        Ending::Trap { .. } => assert_eq!((code, is_alive(await_number(&store.path("server")))), (Some(3), true)),
        Ending::Death { .. } => assert_eq!(code, None),
    }
}

#[test(quick, ci, calm)]
fn no_work_is_alive_beside_the_next_holder_and_daemons_live_on() {
    if !has("perl") {
        return;
    }
    let cases = (nodes(3), endings(), select(&["log", "/dev/null"][..]));
    let result = TestRunner::new(property::config(24)).run(&cases, |(tree, ending, output)| {
        check(&tree, ending, output);
        Ok(())
    });
    if let Err(failure) = result {
        panic!("{failure}");
    }
}
