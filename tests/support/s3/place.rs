//! The objects that a store keeps in a bucket.

use std::any::Any;
use std::thread;

use serde_json::Value;

use super::front::{Front, error};
use super::{Server, curl, elements, signed};
use crate::support::Store;
use crate::support::address::new_prefix;
use crate::support::http_proxy::{Fate, HttpPlace, Judge, Kind};
use crate::support::slow::SILENCE;

/// The location of a store in the bucket `locks`.
pub(crate) struct Place {
    /// The server itself, even if the store is behind a front.
    pub(crate) endpoint: String,
    pub(crate) path: String,
}

impl Place {
    /// Returns the names of the objects in a folder of the store.
    pub(crate) fn objects(&self, folder: &str) -> Vec<String> {
        let (status, page) =
            curl(&self.endpoint, &[], &format!("locks?list-type=2&prefix={}%2F{folder}%2F", self.path));
        assert_eq!(status, 200, "{page}");
        elements(&page, "Key").iter().filter_map(|name| Some(name.splitn(3, '/').nth(2)?.to_owned())).collect()
    }

    /// Returns all keys that have a record, as their objects spell them.
    pub(crate) fn keys(&self) -> Vec<String> {
        self.objects("keys").iter().filter_map(|name| Some(name.strip_suffix(".json")?.to_owned())).collect()
    }

    /// Sends a request for an object of the store, and returns the body of the answer.
    #[track_caller]
    pub(crate) fn ask(&self, options: &[&str], name: &str) -> String {
        let (status, body) = curl(&self.endpoint, options, &format!("locks/{}/{name}", self.path));
        assert!((200..300).contains(&status), "{status}: {body}");
        body
    }

    /// Returns a shell command that empties the record of a key.
    pub(crate) fn loss(&self, key: &str) -> String {
        let (options, url) = (signed("s3").replace('*', "'*'"), format!("{}/locks/{}", self.endpoint, self.path));
        let record = dlock::model::Record::new(dlock::model::Key::parse(key).expect("a key"));
        let body = serde_json::json!({ "record": record, "object": { "writes": [] } });
        format!("curl {options} -H x-amz-content-sha256:UNSIGNED-PAYLOAD -X PUT -d '{body}' {url}/keys/{key}.json")
    }
}

impl HttpPlace for Place {
    fn proxy(&self, store: &Store, judge: Judge) -> (String, Box<dyn Any>) {
        let host = self.endpoint.split(['/', ':']).nth(3).expect("a host").to_owned();
        let front = Front::start(move |request| {
            let write = if request.target().contains("/keys/") { Kind::Write } else { Kind::Check };
            let fate = judge(if request.head.starts_with("PUT") { write } else { Kind::Read });
            let refusal = |status| error(status, if status == 503 { "SlowDown" } else { "" });
            match fate {
                Fate::Delay(delay) => thread::sleep(delay),
                Fate::SendTwice => drop(request.forward(&host)),
                Fate::RetryAfter(seconds) => {
                    return crate::support::http_proxy::with_retry_after(&refusal(429), seconds);
                }
                Fate::Refuse(status) => return refusal(status),
                _ => {}
            }
            match (request.forward(&host), fate) {
                (_, Fate::LoseReply) => Vec::new(),
                (_, Fate::KeepReply) => {
                    thread::sleep(SILENCE);
                    Vec::new()
                }
                (_, Fate::Replace(status)) => refusal(status),
                (answer, _) => answer,
            }
        });
        (store.url().replace(&self.endpoint, &front.endpoint()), Box::new(front))
    }

    fn record(&self, key: &str) -> Value {
        serde_json::from_str::<Value>(&self.ask(&[], &format!("keys/{key}.json"))).expect("JSON")["record"].take()
    }

    fn delete(&self, key: &str) {
        self.ask(&["-X", "DELETE"], &format!("keys/{key}.json"));
    }
}

impl Store {
    /// Returns a store on a server. Its URL names the server and the credentials, so that dlock looks for no others.
    pub(crate) fn on_s3(server: &Server) -> Self {
        Self::on_s3_through(server, &server.endpoint())
    }

    /// Returns a store that reaches its server at another endpoint.
    pub(crate) fn on_s3_through(server: &Server, endpoint: &str) -> Self {
        let path = new_prefix();
        let creds = server.file("credentials");
        let url = format!("s3://locks/{path}?creds={}&endpoint={endpoint}&region=us-east-1", creds.display());
        Self { url, s3: Some(Place { endpoint: server.endpoint(), path }), ..Self::new() }
    }

    /// Returns the store's location. Fails if the store is not in S3.
    #[track_caller]
    pub(crate) fn s3(&self) -> &Place {
        self.s3.as_ref().expect("the store is in S3")
    }
}
