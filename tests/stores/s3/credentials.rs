//! The sources of credentials. Each service is a stand-in of the test, and hands out real sessions of the server.

use std::fs;
use std::process::Command;
use std::sync::{Arc, Mutex};

use serde_json::json;

use super::Fronted;
use crate::support::relay::lock;
use crate::support::s3::front::{Front, Request, answer, error};
use crate::support::s3::{ACCESS_KEY, Server, session, shared_server};
use crate::support::{Running, Store, finish, wait_for};

const RUN: [&str; 5] = ["run", "k", "--", "echo", "ran"];
const FAR: &str = "2999-01-01T00:00:00Z";

/// Returns a command whose URL names no credentials, with its home in the directory of the test.
fn without_file(store: &Store, args: &[&str]) -> Command {
    let (place, parameters) = store.url().split_once('?').expect("a URL");
    let mut command = store.dlock(args);
    command.env("DLOCK_STORE", format!("{place}?{}", parameters.split_once('&').expect("an endpoint").1));
    command.env("HOME", store.dir.path());
    command
}

/// Returns a session with the policy that `dlock setup --print` shows.
fn least_session(server: &Server, store: &Store) -> [String; 3] {
    session(server, &store.run(&["setup", "--print"]).stdout)
}

/// Returns a session as programs and metadata services print it.
fn as_json([key, secret, token]: &[String; 3], end: &str) -> String {
    let fields = json!({ "Version": 1, "Code": "Success", "AccessKeyId": key, "SecretAccessKey": secret,
        "SessionToken": token, "Token": token, "Expiration": end });
    fields.to_string()
}

/// Returns a session as STS gives it for a web identity.
fn as_xml([key, secret, token]: &[String; 3], end: &str) -> String {
    format!(
        "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>{key}</AccessKeyId>\
         <SecretAccessKey>{secret}</SecretAccessKey><SessionToken>{token}</SessionToken><Expiration>{end}</Expiration>\
         </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
    )
}

fn write(store: &Store, name: &str, text: &str) {
    let path = store.path(name);
    fs::create_dir_all(path.parent().expect("a folder")).and_then(|()| fs::write(path, text)).expect("a file");
}

/// Starts a stand-in for SSO, STS and the metadata services, which all hand out this session.
fn services(keys: [String; 3]) -> Front {
    Front::start(move |request| {
        let [key, secret, token] = &keys;
        let body = match request.target().split('?').next().unwrap_or_default() {
            "/latest/api/token" | "/latest/meta-data/iam/security-credentials/" => "name".into(),
            "/sso" => {
                json!({ "roleCredentials": { "accessKeyId": key, "secretAccessKey": secret, "sessionToken": token,
                "expiration": 32_000_000_000_000_u64 } })
                .to_string()
            }
            "/" => as_xml(&keys, FAR),
            _ => as_json(&keys, FAR),
        };
        answer(200, &body)
    })
}

#[test(all(s3), calm)]
fn each_source_comes_before_the_later_ones_and_the_printed_policy_is_enough() {
    let Some(server) = shared_server() else { return };
    let store = Store::on_s3(server);
    let keys = least_session(server, &store);
    let (stand_in, [key, secret, token]) = (services(keys.clone()), &keys);
    let at = stand_in.endpoint();
    let mut variables = vec![("AWS_EC2_METADATA_SERVICE_ENDPOINT", at.clone()), ("AWS_ACCESS_KEY_ID", String::new())];
    variables.extend([("AWS_ENDPOINT_URL_STS", at.clone()), ("AWS_SSO_ENDPOINT", format!("{at}/sso"))]);
    finish(without_file(&store, &RUN).envs(variables.clone())).says(77, &["found no credentials", "AWS_ACCESS_KEY_ID"]);
    let mut check = |source: &str, more: &[(&'static str, &str)]| {
        variables.extend(more.iter().map(|(name, value)| (*name, (*value).to_owned())));
        finish(without_file(&store, &RUN).envs(variables.clone())).is(0, "ran\n", "");
        let done = finish(without_file(&store, &["doctor", "--json"]).envs(variables.clone()));
        let report: serde_json::Value = serde_json::from_str(&done.stdout).expect("JSON");
        assert_eq!((&report["facts"]["credentials"], done.status.code()), (&source.into(), Some(0)), "{done:#?}");
        assert!(!done.stdout.contains(secret) && !done.stdout.contains(token));
    };
    check("instance role", &[("AWS_EC2_METADATA_DISABLED", "false")]);
    check("container role", &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &format!("{at}/container"))]);
    write(&store, "session", &as_json(&keys, FAR));
    let config = format!("[default]\ncredential_process = cat {}\n", store.path("session").display());
    write(&store, ".aws/config", &config);
    check("credential_process", &[]);
    let sso = "sso_start_url = start\nsso_region = us-east-1\nsso_account_id = 123456789012\nsso_role_name = ci\n";
    write(&store, ".aws/config", &(config + sso));
    // The name is the SHA-1 of 'start'.
    let login = json!({ "accessToken": "t", "expiresAt": FAR }).to_string();
    write(&store, ".aws/sso/cache/2b020927d3c6eb407223a1baa3d6ce3597a3f88d.json", &login);
    check("profile", &[]);
    write(
        &store,
        ".aws/credentials",
        &format!("[ci]\naws_access_key_id={key}\naws_secret_access_key={secret}\naws_session_token={token}"),
    );
    check("profile", &[("AWS_PROFILE", "ci")]);
    write(&store, "token", "header.claims.signature");
    let file = store.path("token").display().to_string();
    check(
        "web identity",
        &[("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/ci"), ("AWS_WEB_IDENTITY_TOKEN_FILE", &file)],
    );
    check("variables", &[("AWS_ACCESS_KEY_ID", key), ("AWS_SECRET_ACCESS_KEY", secret), ("AWS_SESSION_TOKEN", token)]);
}

#[test(all(s3))]
fn credentials_are_replaced_during_a_run_when_they_expire_or_are_refused() {
    // The first session is about to expire. The second one seems valid, until the server refuses it.
    let (used, refused) = (Arc::new(Mutex::new(String::new())), Arc::new(Mutex::new(String::new())));
    let (last, banned) = (Arc::clone(&used), Arc::clone(&refused));
    let Some(it) = Fronted::new(move |request: &Request, host: &str| {
        let token = request.header("x-amz-security-token").unwrap_or("none");
        token.clone_into(&mut lock(&last));
        if *lock(&banned) == token { error(400, "ExpiredToken") } else { request.forward(host) }
    }) else {
        return;
    };
    let store = &it.store;
    let sessions = [(); 3].map(|()| least_session(it.server, store));
    let offer = |number: usize, end: &str| {
        write(store, "next", &as_json(&sessions[number], end));
        fs::rename(store.path("next"), store.path("session")).expect("it can be renamed");
    };
    let soon = std::time::SystemTime::now() + std::time::Duration::from_secs(120);
    offer(0, &humantime::format_rfc3339_seconds(soon).to_string());
    write(store, ".aws/config", &format!("[default]\ncredential_process = cat {}\n", store.path("session").display()));
    let mut holder = Running::start(&mut without_file(store, &["run", "k", "--", "sh", "-c", "echo ready; cat"]));
    holder.await_line("ready");
    offer(1, FAR);
    // The command may save a login of its own.
    write(store, ".aws/credentials", "[default]\naws_access_key_id = other\naws_secret_access_key = other\n");
    wait_for("the second session", || *lock(&used) == sessions[1][2]);
    offer(2, FAR);
    sessions[1][2].clone_into(&mut lock(&refused));
    wait_for("the third session", || *lock(&used) == sessions[2][2]);
    holder.finish().is(0, "", "");
}

#[test(all(s3))]
fn refusals_name_the_cause_and_no_secret() {
    let Some(server) = shared_server() else { return };
    let store = Store::on_s3(server);
    let run = |[key, secret, token]: [&str; 3]| {
        let variables = [("AWS_ACCESS_KEY_ID", key), ("AWS_SECRET_ACCESS_KEY", secret), ("AWS_SESSION_TOKEN", token)];
        let done = finish(without_file(&store, &RUN).envs(variables));
        assert!(!done.stderr.contains("marker"), "{done:#?}");
        done
    };
    run([ACCESS_KEY, "marker", ""]).says(77, &["it refuses the credentials"]);
    run([ACCESS_KEY, "marker", "marker\n"]).says(77, &["invalid characters"]);
    let reader = session(server, &store.run(&["setup", "--print"]).stdout.replace("PutObject", "GetObject"));
    run(reader.each_ref().map(String::as_str)).says(77, &["it refuses s3:PutObject", "dlock setup --print"]);
    for program in [r#"sh -c "echo marker; echo marker >&2; exit 1""#, r#"printf "\042marker\042""#] {
        write(&store, ".aws/config", &format!("[default]\ncredential_process = {program}\n"));
        run(["", "", ""]).says(77, &["credential_process"]);
    }
}

/// Returns a command that logs in with a web identity at this stand-in.
fn with_web_identity(store: &Store, sts: &Front, args: &[&str]) -> Command {
    write(store, "token", "header.claims.signature");
    let mut command = without_file(store, args);
    command.env("AWS_ENDPOINT_URL_STS", sts.endpoint()).env("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/ci");
    command.env("AWS_WEB_IDENTITY_TOKEN_FILE", store.path("token"));
    command
}

/// Starts a stand-in for STS that gives these answers in turn, and then refuses the token.
fn sts_with(answers: Vec<Vec<u8>>) -> Front {
    let answers = Mutex::new(answers.into_iter());
    Front::start(move |_| lock(&answers).next().unwrap_or_else(|| error(400, "ExpiredTokenException")))
}

#[test(all(s3), calm)]
fn passing_errors_of_the_source_are_retried_and_one_refusal_drops_no_credentials() {
    let refusals = Arc::new(Mutex::new(Vec::new()));
    let pending = Arc::clone(&refusals);
    let Some(it) = Fronted::new(move |request, host| lock(&pending).pop().unwrap_or_else(|| request.forward(host)))
    else {
        return;
    };
    let granted = answer(200, &as_xml(&least_session(it.server, &it.store), FAR));
    let sts = sts_with(vec![error(400, "IDPCommunicationError"), answer(429, ""), answer(503, ""), granted]);
    let args = ["run", "--ttl", "9", "k", "--", "sh", "-c", "echo ready; cat"];
    let mut holder = Running::start(&mut with_web_identity(&it.store, &sts, &args));
    holder.await_line("ready");
    for refusal in [error(403, "AccessDenied"), error(403, "InvalidAccessKeyId")] {
        lock(&refusals).push(refusal);
        wait_for("the refusal", || lock(&refusals).is_empty());
        it.take_requests();
        wait_for("a renewal", || it.take_requests().iter().any(|request| request.starts_with("PUT")));
    }
    holder.finish().is(0, "", "");
    finish(&mut with_web_identity(&it.store, &sts, &RUN)).says(77, &["web identity (AWS_WEB_IDENTITY_TOKEN_FILE)"]);
}

#[test(all(s3))]
fn a_run_warns_of_credentials_that_end_and_cannot_be_renewed() {
    let Some(server) = shared_server() else { return };
    let store = Store::on_s3(server);
    let keys @ [key, secret, token] = &least_session(server, &store);
    let soon = std::time::SystemTime::now() + std::time::Duration::from_secs(280);
    let soon = humantime::format_rfc3339_seconds(soon).to_string();
    let variables = [("AWS_ACCESS_KEY_ID", key), ("AWS_SECRET_ACCESS_KEY", secret), ("AWS_SESSION_TOKEN", token)];
    let done = finish(without_file(&store, &RUN).envs(variables).env("AWS_CREDENTIAL_EXPIRATION", &soon));
    assert!(done.stdout == "ran\n" && done.stderr.contains("the credentials for S3 end in"), "{done:#?}");
    let sts = sts_with(vec![answer(200, &as_xml(keys, &soon))]);
    let mut holder = Running::start(&mut with_web_identity(&store, &sts, &["run", "k", "--", "cat"]));
    holder.await_message("the credentials for S3 end in");
    holder.finish().is(0, "", "");
    let sts = sts_with(vec![answer(200, &as_xml(keys, "2020-01-01T00:00:00Z"))]);
    finish(&mut with_web_identity(&store, &sts, &RUN)).says(77, &["have expired"]);
}

#[test(all(s3))]
fn a_file_that_cannot_be_used_is_named_with_its_line_unless_nothing_depends_on_it() {
    let Some(server) = shared_server() else { return };
    let store = Store::on_s3(server);
    write(&store, ".aws/config", "[default]\nregion = eu-west-1\nmarker\n");
    let mut without_server = without_file(&store, &RUN);
    without_server.env("DLOCK_STORE", "s3://locks").env_remove("AWS_ENDPOINT_URL");
    // A request would go to this proxy, and not to AWS.
    without_server.env("HTTPS_PROXY", server.endpoint());
    for (mut command, code) in [(without_server, 78), (without_file(&store, &RUN), 77)] {
        let done = finish(&mut command);
        assert!(done.stderr.contains("line 3 of '") && !done.stderr.contains("marker"), "{done:#?}");
        assert_eq!(done.status.code(), Some(code));
    }
    let done = finish(store.dlock(&RUN).env("HOME", store.dir.path()));
    assert!(done.stdout == "ran\n" && done.stderr.contains("line 3 of '"), "{done:#?}");
}
