//! Signs and sends the three requests that dlock needs: it reads, writes and lists objects.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use percent_encoding::utf8_percent_encode;
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::SignRequest as _;
use ring::digest::{SHA256, digest};

use super::S3Backend;
use super::auth::are_equal;
use super::error::{Reported, RequestError};
use super::runtime::block_on;
use super::url::PLAIN;
use crate::clock::BootInstant;
use crate::store::engine::{CoarseTime, Remote as _, Server as _};
use crate::store::net::http::{Connection, Method, Request, Response};

/// The contents of an object, and their version.
pub(super) struct Object {
    pub(super) body: Vec<u8>,
    pub(super) etag: String,
}

/// The `ETag` of an object after a write, if the server has named it.
pub(super) struct Stamp(pub(super) Option<String>);

/// What a write demands of the object.
#[derive(Clone, Copy)]
pub(super) enum Condition<'a> {
    None,
    Missing,
    Unchanged(&'a str),
}

impl<'a> Condition<'a> {
    /// Returns the condition that an object is still as it was read.
    pub(super) fn of(etag: Option<&'a str>) -> Self {
        etag.map_or(Self::Missing, Self::Unchanged)
    }
}

impl S3Backend {
    /// Reads an object of the store. Returns `None` if it is missing, and the server's time.
    pub(super) fn get(
        &self,
        connection: &mut Connection,
        name: &str,
        until: BootInstant,
    ) -> Result<(Option<Object>, CoarseTime), RequestError> {
        self.get_changed(connection, name, None, until)
    }

    /// Does the same, but returns the `known` version without a body if the object still has it.
    pub(super) fn get_changed(
        &self,
        connection: &mut Connection,
        name: &str,
        known: Option<&str>,
        until: BootInstant,
    ) -> Result<(Option<Object>, CoarseTime), RequestError> {
        let target = format!("{}/{name}", self.address.path);
        let header = known.map_or(("cache-control", "no-cache"), |etag| ("if-none-match", etag));
        let response = self.send(connection, &Method::GET, &target, Some(header), &[], until)?;
        let missing = |header| RequestError::Config(format!("its answers have no valid header '{header}'"));
        let etag = match (response.status, known) {
            (200, _) => Some(response.header("etag").ok_or_else(|| missing("ETag"))?.to_owned()),
            (304, Some(known)) => Some(known.to_owned()),
            _ => match Reported::of(&response, "s3:GetObject") {
                reported if reported.has_code("NoSuchKey") => None,
                reported => return Err(RequestError::Server(reported)),
            },
        };
        let time = response.date().ok_or_else(|| missing("Date"))?;
        Ok((etag.map(|etag| Object { body: response.body, etag }), time))
    }

    /// Writes an object of the store. Returns `None` if the condition does not hold.
    pub(super) fn put(
        &self,
        connection: &mut Connection,
        name: &str,
        body: &[u8],
        condition: Condition<'_>,
        until: BootInstant,
    ) -> Result<Option<Stamp>, RequestError> {
        let header = match condition {
            Condition::None => None,
            Condition::Missing => Some(("if-none-match", "*")),
            Condition::Unchanged(etag) if self.wants_bare_etags.load(Ordering::Relaxed) => {
                Some(("if-match", etag.trim_matches('"')))
            }
            Condition::Unchanged(etag) => Some(("if-match", etag)),
        };
        let response =
            self.send(connection, &Method::PUT, &format!("{}/{name}", self.address.path), header, body, until)?;
        if response.status == 200 {
            return Ok(Some(Stamp(response.header("etag").map(String::from))));
        }
        let reported = Reported::of(&response, "s3:PutObject");
        if response.status == 412 || reported.has_code("NoSuchKey") {
            Ok(None)
        } else {
            Err(RequestError::Server(reported))
        }
    }

    /// Returns the names of the objects in a folder of the store, without the folder, and their `ETag`s.
    pub(super) fn list(&self, folder: &str) -> Result<BTreeMap<String, String>, RequestError> {
        let prefix = format!("{}/{folder}/", self.address.path);
        let (mut names, mut next) = (BTreeMap::new(), String::new());
        loop {
            let (target, until) =
                (format!("?{next}list-type=2&prefix={}", utf8_percent_encode(&prefix, PLAIN)), self.until());
            let response = self.with_connection(until, |it| self.send(it, &Method::GET, &target, None, &[], until))?;
            if response.status != 200 {
                return Err(RequestError::Server(Reported::of(&response, "s3:ListBucket")));
            }
            if let Some(time) = response.date() {
                self.client.clock.note_coarse(time);
            }
            let page = String::from_utf8_lossy(&response.body);
            if !page.contains("<ListBucketResult") {
                return Err(RequestError::Protocol);
            }
            names.extend(page.split("<Contents>").skip(1).filter_map(|object| {
                let [name, etag] = ["Key", "ETag"].map(|element| elements(object, element).next());
                Some((name?.strip_prefix(&prefix)?.to_owned(), etag.unwrap_or_default().to_owned()))
            }));
            let token = elements(&page, "NextContinuationToken").find(|token| !token.is_empty());
            let Some(token) = token else { return Ok(names) };
            next = format!("continuation-token={}&", utf8_percent_encode(token, PLAIN));
        }
    }

    /// Sends a request. It is only sent again if the server refuses its credentials and there are newer ones.
    fn send(
        &self,
        connection: &mut Connection,
        method: &Method,
        target: &str,
        header: Option<(&str, &str)>,
        body: &[u8],
        until: BootInstant,
    ) -> Result<Response, RequestError> {
        let credential = || self.credentials.get(self.estimate_time(), until).map(|found| found.credential);
        let mut send = |credential: &Credential| {
            let invalid = || RequestError::Login("the credentials contain invalid characters".into()).unchanged();
            let request = Request::builder().method(method).uri(format!("{}/{target}", self.address.base));
            let request = header.into_iter().fold(request, |request, (name, value)| request.header(name, value));
            let request = request.header("x-amz-content-sha256", hash(body)).body(());
            let (mut head, ()) = request.map_err(|_| invalid())?.into_parts();
            let signer = RequestSigner::new("s3", &self.address.region);
            block_on(signer.sign_request(&self.context, &mut head, Some(credential), None)).map_err(|_| invalid())?;
            let response = connection.send(Request::from_parts(head, body), until);
            // MinIO closes the connection after it has refused a write, and does not say so.
            if method == Method::PUT && !response.as_ref().is_ok_and(|response| response.status == 200) {
                connection.close();
            }
            response
        };
        let first = credential().map_err(RequestError::unchanged)?;
        let response = send(&first)?;
        if !matches!(response.status, 400 | 403) || !Reported::of(&response, "").is_about_credentials() {
            return Ok(response);
        }
        self.credentials.forget(&first);
        let second = credential().map_err(RequestError::unchanged)?;
        if are_equal(&first, &second) { Ok(response) } else { send(&second) }
    }
}

/// Returns the SHA-256 of bytes in hexadecimal digits.
pub(super) fn hash(bytes: &[u8]) -> String {
    digest(&SHA256, bytes).as_ref().iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Returns the texts of the XML elements with this name. Entities stay as they are: the names that dlock writes need none.
pub(super) fn elements<'a>(xml: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    xml.split('<').filter_map(move |element| element.strip_prefix(name)?.strip_prefix('>'))
}
