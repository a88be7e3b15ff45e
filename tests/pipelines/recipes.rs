//! Runs the recipes of `man/ci.md` as a CI system does: each step in a shell of its own.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::project::manual::{blocks_in, page};
use crate::support::redis::{REDIS, Server};
use crate::support::schema::python;
use crate::support::{DLOCK, Running, Store, command, finish, has, wait_for};

/// The signals of a cancel on GitHub, each with the time until the next one.
const CANCEL: [(Signal, Duration); 3] = [
    (Signal::SIGINT, Duration::from_millis(7500)),
    (Signal::SIGTERM, Duration::from_millis(2500)),
    (Signal::SIGKILL, Duration::ZERO),
];

/// One step of a recipe.
struct Step {
    /// The `if` of GitHub, or the `when` of GitLab.
    condition: String,
    script: String,
    owner: String,
    /// The `DLOCK_STORE_ID` of its job.
    store_id: Option<String>,
}

/// Returns the steps of each recipe that contains these words, or `None` if bash or the YAML parser is missing.
fn recipes(words: &str) -> Option<Vec<Vec<Step>>> {
    if !has("bash") {
        return None;
    }
    let (text, mut recipes) = (page("ci"), Vec::new());
    for block in blocks_in(&text, "yaml").iter().filter(|block| block.contains(words)) {
        let to_json = "import json, sys, yaml; json.dump(list(yaml.safe_load(sys.stdin).items()), sys.stdout)";
        let done = python("yaml", &["-c", to_json], block)?;
        recipes.push(steps(&serde_json::from_str::<Vec<(Value, Value)>>(&done.stdout).expect("the recipe is YAML")));
    }
    for block in blocks_in(&text, "groovy").iter().filter(|block| block.contains(words)) {
        let script = block.split("sh '").nth(1).and_then(|rest| rest.split_once("'\n")).expect("a step").0.into();
        recipes.push(vec![Step { condition: String::new(), script, owner: String::new(), store_id: None }]);
    }
    Some(recipes)
}

/// Returns the steps of a workflow of GitHub, or the jobs of a pipeline of GitLab.
fn steps(recipe: &[(Value, Value)]) -> Vec<Step> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let part = |name: &str| recipe.iter().find(|(other, _)| other == name).map(|(_, part)| part);
    if let Some(job) = part("jobs").and_then(|jobs| jobs.as_object()?.values().next()) {
        let owner = text(&job["env"]["DLOCK_OWNER"]);
        let steps = job["steps"].as_array().expect("steps").iter().filter(|step| step["run"].is_string());
        let step = |step: &Value| Step {
            condition: text(&step["if"]),
            script: text(&step["run"]),
            owner: owner.clone(),
            store_id: None,
        };
        return steps.map(step).collect();
    }
    let owner = part("variables").map_or_default(|variables| text(&variables["DLOCK_OWNER"]));
    let step = |(_, job): &(Value, Value)| {
        let script = job["script"].as_array()?.iter().map(text).collect::<Vec<_>>().join("\n");
        let store_id = job["variables"]["DLOCK_STORE_ID"].as_str().map(Into::into);
        let condition = text(&job["when"]) + &text(&job["rules"][0]["if"]);
        Some(Step { condition, script, owner: owner.clone(), store_id })
    };
    recipe.iter().filter_map(step).collect()
}

impl Step {
    /// Returns the shell of this step in the pipeline with this number. Its jobs print their names and that number.
    fn shell(&self, store: &Store, number: u32) -> Command {
        if let Some(id) = &self.store_id {
            finish(store.dlock(&["setup", "-q"]).env("DLOCK_STORE_ID", id)).store_id();
        }
        let folder = store.path(&format!("pipeline-{number}"));
        fs::create_dir_all(&folder).expect("a folder");
        // A child writes the programs: a file that this process has open for writing could not be executed.
        let install = format!(
            r"ln -sf '{DLOCK}' dlock; for job in deploy smoke-test; do
                printf '#!/bin/sh\necho %s {number}; exec cat\n' $job >$job; chmod +x $job; done"
        );
        finish(command("sh").args(["-ec", &install]).current_dir(&folder)).is(0, "", "");
        fs::write(folder.join("step"), format!("{}\n", self.script)).expect("a script");
        let mut shell = command("bash");
        shell.args(["-e", "step"]).current_dir(&folder).env("DLOCK_STORE", store.url());
        shell.env("PATH", format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default()));
        shell.envs(["GITHUB_RUN_NUMBER", "CI_PIPELINE_IID", "BUILD_NUMBER"].map(|name| (name, number.to_string())));
        shell.env("DLOCK_OWNER", self.owner_in(number, 0)).envs(self.store_id.iter().map(|id| ("DLOCK_STORE_ID", id)));
        shell
    }

    /// Returns the owner in a pipeline or pull request with this number, and in this leg of its matrix.
    fn owner_in(&self, number: u32, leg: u32) -> String {
        let names = ["${{ github.run_id }}", "${{ github.event.number }}", "$CI_PIPELINE_ID"];
        let owner = names.iter().fold(self.owner.clone(), |owner, name| owner.replace(name, &number.to_string()));
        owner.replace("${{ github.job }}", "test").replace("${{ strategy.job-index }}", &leg.to_string())
    }

    /// Runs this step to its end. Returns its exit code and its output.
    fn run(&self, store: &Store, number: u32) -> (Option<i32>, String) {
        let done = Running::start(&mut self.shell(store, number)).finish();
        (done.status.code(), done.stdout)
    }
}

/// Cancels a step as GitHub does, and checks that the first signal has ended it.
#[track_caller]
fn cancel(mut step: Running) -> String {
    for (signal, time) in CANCEL {
        step.signal(signal);
        let sent = Instant::now();
        wait_for("the end of the step", || step.has_ended() || sent.elapsed() >= time);
        if step.has_ended() {
            break;
        }
    }
    let done = step.finish();
    done.died_of(Signal::SIGINT);
    done.stdout
}

#[test(quick(file, redis), all(each_kind))]
fn each_recipe_deploys_only_the_newest_build(store: &Store) {
    let Some(recipes) = recipes("deploy/prod") else { return };
    assert_eq!(recipes.len(), 3);
    for (recipe, first) in recipes.iter().zip([10_u32, 20, 30]) {
        let start = |number: u32| Running::start(&mut recipe[0].shell(store, first + number));
        let mut holder = start(1);
        holder.await_line(&format!("deploy {}", first + 1));
        let builds = [3, 2, 4].map(|number| {
            let mut build = start(number);
            let pid = build.pid().as_raw();
            wait_for("the build to wait or end", || build.has_ended() || store.queue("deploy/prod").contains(&pid));
            build
        });
        assert!(holder.finish().status.success());
        let ends = builds.map(Running::finish).map(|done| (done.status.code(), done.stdout));
        assert_rule_eq!(
            ends,
            [(Some(0), String::new()), (Some(0), String::new()), (Some(0), format!("deploy {}\n", first + 4))]
        );
    }
}

#[test(quick(file, redis), all(each_kind), calm)]
fn a_cancelled_job_does_not_deploy(store: &Store) {
    let (Some(deployments), Some(tests)) = (recipes("deploy/prod"), recipes("smoke-test")) else { return };
    for (recipes, key) in [(&deployments, "deploy/prod"), (&tests, "staging")] {
        for recipe in recipes {
            let holder = store.hold(key);
            let waiter = Running::start(&mut recipe[0].shell(store, 1));
            store.await_waiting(key, 1);
            assert_eq!(cancel(waiter), "");
            store.await_waiting(key, 0);
            for step in recipe.iter().filter(|step| step.condition.starts_with("always")) {
                assert_eq!(step.run(store, 1).0, Some(0));
            }
            holder.finish().is(0, "", "");
        }
    }
    let mut running = Running::start(&mut deployments[0][0].shell(store, 2));
    running.await_line("deploy 2");
    cancel(running);
    store.run(&["run", "-n", "deploy/prod", "--", "true"]).is(0, "", "");
}

#[test(quick(redis))]
fn no_other_pipeline_comes_between_the_steps() {
    if !has(REDIS) {
        return;
    }
    let Some(recipes) = recipes("smoke-test") else { return };
    assert_eq!(recipes.len(), 2);
    for recipe in recipes {
        let (store, mut output) = (Store::on(Server::start(REDIS, &[])), String::new());
        for (index, step) in recipe.iter().enumerate() {
            let (code, printed) = step.run(&store, 1);
            assert_eq!(code, Some(0), "{}", step.script);
            output.extend(printed.split_inclusive('\n').filter(|line| line.contains(' ')));
            assert_eq!(store.status("staging")["held"], index + 1 < recipe.len(), "{}", step.script);
        }
        assert_eq!(output, "deploy 1\nsmoke-test 1\n");
    }
}

#[test(quick(redis))]
fn a_pull_request_keeps_its_system_over_many_pushes() {
    if !has(REDIS) {
        return;
    }
    let Some(recipes) = recipes("pull_request") else { return };
    let store = Store::on(Server::start(REDIS, &[]));
    let event = |request: u32, number: u32, comparison: &str| {
        let step = recipes[0].iter().find(|step| step.condition.contains(comparison)).expect("a step");
        let done = Running::start(step.shell(&store, number).env("DLOCK_OWNER", step.owner_in(request, 0))).finish();
        (done.status.code().expect("it exits"), done.stdout)
    };
    let push = |request, number| event(request, number, "!= 'closed'");
    let close = |request, number| event(request, number, "== 'closed'").0;
    let deploys = |number: u32| (0, format!("deploy {number}\n"));
    assert_eq!(
        [push(1, 1), push(2, 2), push(1, 4), push(1, 3)],
        [deploys(1), (75, String::new()), deploys(4), (0, String::new())]
    );
    assert_eq!((close(3, 5), push(2, 2).0), (0, 75));
    // A push that comes after the close does not take the system again, and the other request can be run again.
    assert_eq!((close(1, 7), push(1, 6), push(2, 2)), (0, (0, String::new()), deploys(2)));
    assert!(page("ci").contains("[opened, reopened,"));
    assert_eq!((close(2, 8), push(1, 9)), (0, deploys(9)));
}

#[test(quick(redis), calm)]
fn the_legs_of_a_matrix_do_not_share_a_lease() {
    if !has(REDIS) {
        return;
    }
    let Some(recipes) = recipes("github.run_id") else { return };
    let (store, steps) = (Store::on(Server::start(REDIS, &[])), &recipes[0]);
    assert_eq!(steps[0].run(&store, 1).0, Some(0));
    let other_leg = |step: &Step| Running::start(step.shell(&store, 1).env("DLOCK_OWNER", step.owner_in(1, 1)));
    let waiter = other_leg(&steps[0]);
    store.await_waiting("staging", 1);
    cancel(waiter);
    assert!(other_leg(&steps[steps.len() - 1]).finish().status.success());
    assert_rule_eq!(store.status("staging")["held"], true);
}

#[test(quick(redis))]
fn gitlab_deploys_only_the_default_branch_and_never_without_its_store() {
    if !has(REDIS) {
        return;
    }
    let Some(recipes) = recipes("CI_PIPELINE_IID") else { return };
    let (store, step) = (Store::on(Server::start(REDIS, &[])), &recipes[0][0]);
    assert_eq!(step.condition, "$CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH");
    let done = finish(step.shell(&store, 1).env_remove("DLOCK_STORE").env("HOME", store.dir.path()));
    assert_eq!((done.status.code(), &*done.stdout), (Some(78), ""), "{done:#?}");
}

#[test]
fn no_older_build_deploys_over_a_hotfix() {
    let block = blocks_in(&page("ci"), "sh").into_iter().find(|block| block.contains("hotfix")).expect("the recipe");
    let (store, [pause, hotfix]) = (Store::new(), [0, 1].map(|line| block.lines().nth(line).expect("two lines")));
    let run =
        |line: &str| finish(&mut store.dlock_of("sh", &["-c", &line.replacen("dlock", &format!("'{DLOCK}'"), 1)]));
    run(pause).is(0, "", "");
    let older = store.waiting("deploy/prod", &["--sequence", "41"], "echo older");
    run(hotfix).is(0, "deploying the hotfix\n", "");
    older.finish().says(75, &["superseded by build 42"]);
}

#[test]
fn a_block_of_flock_holds_its_key_in_the_background() {
    let block = blocks_in(&page("flock"), "sh").into_iter().find(|block| block.starts_with('(')).expect("the recipe");
    let store = Store::new();
    let block = block.trim_end().replace("dlock ", r#""$0" "#).replace("report", "echo ready; cat <&3");
    let mut script = Running::start(&mut store.dlock_of("sh", &["-c", &format!("exec 3<&0; {block} &"), DLOCK.path()]));
    script.await_line("ready");
    wait_for("the end of the script", || script.has_ended());
    store.run(&["run", "-w", "0.5", "block", "--", "true"]).says(75, &["'block' is held by"]);
    script.finish().is(0, "", "");
    assert_eq!(store.status("block")["held"], false);
}

#[test]
fn a_block_of_flock_holds_its_key_for_its_command_after_a_kill() {
    if !has("bash") {
        return;
    }
    let block = blocks_in(&page("flock"), "sh").into_iter().find(|block| block.starts_with('(')).expect("the recipe");
    let store = Store::new();
    let block = block.replace("dlock ", r#""$0" "#).replace("report", "echo \"$pid\"; cat");
    let mut script = Running::start(&mut store.dlock_of("bash", &["-c", &format!("{block}\n:"), DLOCK.path()]));
    let pid = script.read_line().and_then(|pid| pid.parse().ok()).expect("the process of the block");
    let assert_held = || store.run(&["run", "-w", "0.5", "block", "--", "true"]).says(75, &["'block' is held by"]);
    assert_held();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), Signal::SIGTERM).expect("it runs");
    wait_for("the end of the script", || script.has_ended());
    assert_held();
}

#[test]
fn actionlint_accepts_the_workflows() {
    if !has("actionlint") {
        return;
    }
    let store = Store::new();
    let workflows: Vec<String> =
        blocks_in(&page("ci"), "yaml").into_iter().filter(|text| text.contains("runs-on")).collect();
    assert_eq!(workflows.len(), 3);
    for workflow in workflows {
        fs::write(store.path("workflow.yml"), workflow).expect("a file");
        finish(command("actionlint").arg(store.path("workflow.yml"))).is(0, "", "");
    }
}

#[test(quick(redis), calm)]
fn a_standby_outlives_an_outage_of_the_store() {
    if !has(REDIS) {
        return;
    }
    let unit = blocks_in(&page("recipes"), "ini").remove(0);
    let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/local/bin/dlock ")).expect("a command");
    let mut store = Store::on(Server::start(REDIS, &[]));
    // With these settings, a standby without the option of the unit gives up before the daemon is stopped.
    fs::write(store.path("config.toml"), "ttl = '4s'\nstore_timeout = '500ms'\n").expect("a file");
    let start = |store: &Store| {
        let options = line.split(' ').take_while(|word| *word != "--");
        let args: Vec<&str> = options.chain(["--", "sh", "-c", "echo ready; exec cat"]).collect();
        Running::start(store.dlock(&args).env("DLOCK_CONFIG", store.path("config.toml")))
    };
    let mut active = start(&store);
    active.await_line("ready");
    let mut standby = start(&store);
    store.await_waiting("scheduler", 1);
    store.server_mut().kill();
    wait_for("the end of the daemon", || active.has_ended());
    active.finish().says(76, &["lost 'scheduler'"]);
    store.server_mut().start_again();
    standby.await_line("ready");
    let _restarted = start(&store);
    store.await_waiting("scheduler", 1);
}
