//! Finding the cluster, logging in, and missing rights.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{await_renewal, hold_at, run_at};
use crate::support::address::PORT;
use crate::support::kubernetes::{GUEST_TOKEN, TOKEN, on_a_share};
use crate::support::{DLOCK, Running, Store, await_number, command, finish, is_alive, wait_for};

/// Returns the URL of the store for a user with these settings.
fn url_of(store: &Store, user: &Value) -> String {
    store.kubernetes().url_with("user", &store.kubernetes().cluster(), user)
}

#[track_caller]
fn kubectl(store: &Store, words: &str) -> String {
    let done = finish(store.kubernetes().kubectl(&words.split(' ').collect::<Vec<_>>()).current_dir(store.path("")));
    assert!(done.status.success(), "{words}: {done:#?}");
    done.stdout
}

/// Returns the URL of the store for a user whose plug-in runs `script`, and then prints `$status`.
fn url_with_plugin(store: &Store, script: &str) -> String {
    let print = r#"echo "{\"kind\": \"ExecCredential\", \"status\": {$status}}""#;
    fs::write(
        store.path("login"),
        format!("#!/bin/sh\ncd \"$1\"\necho \"$KUBERNETES_EXEC_INFO\" >>runs\n{script}\n{print}\n"),
    )
    .expect("a file");
    let env = json!([{ "name": "GOOD", "value": TOKEN }]);
    let args = json!([store.path("login"), store.path("")]);
    url_of(
        store,
        &json!({ "exec": { "apiVersion": "client.authentication.k8s.io/v1", "command": "sh", "args": args, "env": env } }),
    )
}

fn runs_of_plugin(store: &Store) -> usize {
    fs::read_to_string(store.path("runs")).unwrap_or_default().lines().count()
}

#[test(all(kubernetes), calm)]
fn a_pod_uses_its_service_account_with_the_printed_role_while_its_token_rotates() {
    on_a_share(|store| {
        if !crate::stores::file::users::is_root()
            || crate::stores::file::directory::with_mounts(store, "true").is_none()
        {
            return;
        }
        let place = store.kubernetes();
        fs::write(store.path("role.yaml"), store.run(&["setup", "--print"]).stdout).expect("a file");
        kubectl(store, "apply -f role.yaml");
        kubectl(store, "create serviceaccount job");
        kubectl(store, &format!("create rolebinding job --role dlock --serviceaccount {}:job", place.namespace));
        let token = kubectl(store, "create token job");
        wait_for("the rights to apply", || place.api.may_list(token.trim(), &place.namespace));
        fs::write(store.path("token"), &token).expect("a file");
        fs::write(store.path("namespace"), &place.namespace).expect("a file");
        fs::copy(place.api.authority(), store.path("ca.crt")).expect("a copy");
        let in_pod = |args: &[&str]| {
            let script = "mount -t tmpfs none /var/run && mkdir -p /var/run/secrets/kubernetes.io && \
                          ln -s \"$0\" /var/run/secrets/kubernetes.io/serviceaccount && exec \"$@\"";
            let mut pod = command("unshare");
            pod.args(["-m", "sh", "-c", script])
                .arg(store.path(""))
                .args([DLOCK.path(), "-S", "kubernetes://"])
                .args(args);
            Running::start(
                pod.env("KUBERNETES_SERVICE_HOST", &place.api.host).env("KUBERNETES_SERVICE_PORT", PORT.to_string()),
            )
        };
        in_pod(&["setup"]).finish().store_id();
        let mut holder = in_pod(&["run", "--ttl", "6", "k", "--", "sh", "-c", "echo ready; cat"]);
        holder.await_line("ready");
        fs::write(store.path("next"), TOKEN)
            .and_then(|()| fs::rename(store.path("next"), store.path("token")))
            .expect("a file");
        kubectl(store, "delete rolebinding job");
        wait_for("the old token to be useless", || !place.api.may_list(token.trim(), &place.namespace));
        await_renewal(store);
        holder.finish().is(0, "", "");
    });
}

#[test(all(kubernetes))]
fn the_files_of_kubeconfig_are_merged_and_a_nested_run_keeps_the_context() {
    on_a_share(|store| {
        let (place, encoded) = (store.kubernetes(), |path| BASE64_STANDARD.encode(fs::read(path).expect("a file")));
        let contexts = format!(
            "current-context: good\ncontexts:\n- name: good\n  context: {{cluster: 1, user: me, namespace: {}}}\n\
             - name: broken\n  context:\n    cluster: none\n",
            place.namespace
        );
        let rest = format!(
            "current-context: broken # The first file decides.\nclusters:\n- name: 1\n  cluster:\n    \
             server: https://{}:{PORT}/\n    certificate-authority-data: {}\nusers:\n- name: me\n  user:\n    \
             client-certificate-data: {}\n    client-key: ../client.key\n",
            place.api.host,
            encoded(place.api.authority()),
            encoded(place.api.dir.join("client.pem")),
        );
        fs::create_dir(store.path(".kube")).expect("a directory");
        fs::copy(place.api.dir.join("client.key"), store.path("client.key")).expect("a copy");
        fs::write(store.path("first"), contexts)
            .and_then(|()| fs::write(store.path(".kube/config"), rest))
            .expect("files");
        let run = |url: &str, list: &str, script: &str| {
            let mut dlock = store.dlock(&["run", "k", "--", "sh", "-c", script, DLOCK.path()]);
            dlock.env("DLOCK_STORE", url).env("KUBECONFIG", list).env("HOME", store.path(""));
            finish(dlock.current_dir(store.path("")))
        };
        let both = "missing:first:.kube/config";
        run("k8s://?context=broken", both, ":").says(78, &["the kubeconfig has no cluster 'none'"]);
        run("kubernetes://", "", ":").says(78, &["the kubeconfig has no context 'broken'"]);
        run("kubernetes://", "missing", ":").says(78, &["there is no kubeconfig at", "missing"]);
        run("kubernetes://", both, "sed -i 1s/good/broken/ first && \"$0\" run -n k -- echo in").is(0, "in\n", "");
        assert_eq!(place.keys(), ["k"]);
    });
}

#[test(all(kubernetes))]
fn the_certificate_of_the_server_is_checked_as_the_kubeconfig_says() {
    on_a_share(|store| {
        let place = store.kubernetes();
        let run = |name: &str, value: Value| {
            let mut cluster = place.cluster();
            cluster[name] = value;
            run_at(store, &place.url_with("user", &cluster, &json!({ "token": TOKEN })))
        };
        run("certificate-authority", json!(place.api.dir.join("other.pem")))
            .says(77, &["not from a trusted authority"]);
        run("tls-server-name", "other.example".into()).says(77, &["its certificate is not valid"]);
        run("tls-server-name", "kubernetes.default.svc".into()).is(0, "", "");
        let unchecked = json!({ "server": place.cluster()["server"], "insecure-skip-tls-verify": true });
        run_at(store, &place.url_with("user", &unchecked, &json!({ "token": TOKEN }))).is(0, "", "");
    });
}

#[test(all(kubernetes))]
fn refusals_name_their_cause_and_no_token() {
    on_a_share(|store| {
        let namespace = &store.kubernetes().namespace;
        let wrong = run_at(store, &url_of(store, &json!({ "token": "a-wrong-secret" })));
        wrong.says(77, &["does not accept the credentials"]);
        assert!(!wrong.stderr.contains("secret"), "{wrong:#?}");
        run_at(store, &url_of(store, &json!({ "token": TOKEN, "as": "guest" }))).says(78, &["does not support 'as'"]);
        let elsewhere = store.url().replacen(&format!("//{namespace}"), "//nowhere", 1);
        run_at(store, &elsewhere).says(78, &["it has no namespace 'nowhere'"]);
        store.run(&["setup", "-S", &elsewhere]).says(78, &["it has no namespace 'nowhere'"]);
        let guest = url_of(store, &json!({ "token": GUEST_TOKEN }));
        run_at(store, &guest).says(77, &[&format!("may not get leases in the namespace '{namespace}'"), "guest"]);
        kubectl(store, "create role some --resource leases --verb get,list,create,update");
        kubectl(store, "create rolebinding some --role some --user guest");
        wait_for("the rights to apply", || store.kubernetes().api.may_list(GUEST_TOKEN, namespace));
        store.run(&["setup", "-S", &guest]).says(77, &["may not watch leases"]);
        assert!(store.run(&["doctor", "-S", &guest]).stdout.contains("may not watch leases"));
        assert!(store.is_untouched());
        fs::write(store.path("user"), "users:\n- user: {token: \"a-secret}\n").expect("a file");
        let malformed = run_at(store, &guest);
        malformed.says(78, &["is not valid YAML"]);
        assert!(!malformed.stderr.contains("secret"), "{malformed:#?}");
    });
}

#[test(all(kubernetes))]
fn a_plugin_runs_again_when_the_server_refuses_its_token() {
    on_a_share(|store| {
        let script = r#"[ -e used ] && status="\"token\": \"$GOOD\"" || status='"token": "old"'; touch used"#;
        run_at(store, &url_with_plugin(store, script)).is(0, "", "");
        assert_eq!(runs_of_plugin(store), 2);
        assert!(fs::read_to_string(store.path("runs")).is_ok_and(|info| info.contains(r#""interactive":false"#)));
        run_at(store, &url_with_plugin(store, "exit 3")).says(77, &["the plug-in 'sh'", "has failed"]);
        run_at(store, &url_with_plugin(store, "echo \"$GOOD\"")).is(
            77,
            "",
            &format!("dlock: {}: the plug-in 'sh' of the kubeconfig has printed no credentials\n", store.words()),
        );
        fs::set_permissions(store.path("login"), fs::Permissions::from_mode(0o600)).expect("it is ours");
        run_at(store, &url_of(store, &json!({ "exec": { "command": "./login" } })))
            .says(77, &["login' of the kubeconfig cannot be run: permission denied"]);
    });
}

#[test(all(kubernetes))]
fn a_plugin_may_print_a_client_certificate() {
    on_a_share(|store| {
        let read = |name| fs::read_to_string(store.kubernetes().api.dir.join(name)).expect("a file");
        let status = json!({ "clientCertificateData": read("client.pem"), "clientKeyData": read("client.key") });
        fs::write(store.path("output"), json!({ "status": status }).to_string()).expect("a file");
        run_at(store, &url_with_plugin(store, "exec cat output")).is(0, "", "");
    });
}

#[test(all(kubernetes))]
fn a_plugin_works_if_the_caller_ignores_sigchld() {
    on_a_share(|store| {
        let url = url_with_plugin(store, r#"status="\"token\": \"$GOOD\"""#);
        finish(command("env").args(["--ignore-signal=CHLD", DLOCK.path(), "run", "-S", &url, "k", "--", "true"]))
            .is(0, "", "");
    });
}

#[test(all(kubernetes), calm)]
fn a_slow_plugin_that_refreshes_a_token_delays_no_heartbeat() {
    on_a_share(|store| {
        let script = r#"[ ! -e used ] || exec sleep 50; touch used
            status="\"token\": \"$GOOD\", \"expirationTimestamp\": \"$(date -d '4 seconds' +%FT%TZ)\"""#;
        let holder = hold_at(store, &url_with_plugin(store, script));
        wait_for("the second run of the plug-in", || runs_of_plugin(store) == 2);
        await_renewal(store);
        await_renewal(store);
        holder.finish().is(0, "", "");
    });
}

#[test(all(kubernetes), calm)]
fn a_plugin_gets_more_time_than_the_store_and_its_children_end_with_it() {
    on_a_share(|store| {
        let slow = url_with_plugin(store, r#"sleep 3; status="\"token\": \"$GOOD\"""#);
        for args in [&["run", "-w", "1s", "k", "--", "true"][..], &["overdue"], &["wait", "k"]] {
            finish(store.dlock(&["--store-timeout", "2s"]).args(args).env("DLOCK_STORE", &slow)).is(0, "", "");
        }
        assert_eq!(runs_of_plugin(store), 3);
        let stuck = url_with_plugin(store, "sh -c 'echo $$ >child; exec sleep 600'");
        for args in [&["run", "k", "--", "true"][..], &["status"]] {
            let run = Running::start(store.dlock(args).env("DLOCK_STORE", &stuck));
            let child = await_number(&store.path("child"));
            fs::remove_file(store.path("child")).expect("it is there");
            run.signal(Signal::SIGTERM);
            run.finish().died_of(Signal::SIGTERM);
            wait_for("the end of the child", || !is_alive(child));
        }
    });
}

#[test(ci(kubernetes))]
fn a_nested_run_stays_in_its_cluster_and_namespace_or_refuses() {
    on_a_share(|store| {
        let place = store.kubernetes();
        place.url_with("other", &json!({ "server": "https://127.0.0.1:1" }), &json!({}));
        fs::write(store.path("url"), "kubernetes://").expect("a file");
        let nested = |step: &str| {
            url_of(store, &json!({ "token": TOKEN }));
            let script = format!("{step}; \"$0\" run -n k -- echo in");
            let mut outer = store.dlock(&["run", "k", "--", "sh", "-c", &script, DLOCK.path()]);
            outer.env_remove("DLOCK_STORE").env("DLOCK_STORE_FILE", "url").env("KUBECONFIG", "user");
            finish(outer.current_dir(store.path("")))
        };
        nested("export KUBECONFIG=other").is(0, "in\n", "");
        nested(&format!("sed -i s/{}/default/ user", place.namespace)).is(0, "in\n", "");
        nested("mv user own; export KUBECONFIG=own").is(0, "in\n", "");
        nested("cp other user").says(78, &["the enclosing run locks at https://"]);
    });
}

#[test(all(kubernetes))]
fn the_doctor_names_the_origins_of_the_server_the_namespace_and_the_login() {
    on_a_share(|store| {
        let url =
            url_of(store, &json!({ "token": TOKEN })).replace(&format!("//{}", store.kubernetes().namespace), "//");
        let facts = &crate::stores::common::doctor::read(&store.run(&["doctor", "--json", "-S", &url]))["facts"];
        for name in ["server_from", "namespace_from", "credentials_from"] {
            assert!(facts[name].as_str().is_some_and(|from| from.contains("line 1 of '")), "{facts:#}");
        }
    });
}
