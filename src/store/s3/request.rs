//! Signs and sends the requests that dlock needs: it reads, writes, deletes and lists objects.
//!
//! The server's time comes from its answers. Only the `Date` of a success counts: AWS dates its errors up to two seconds earlier.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest as _, Md5};
use percent_encoding::utf8_percent_encode;
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::SignRequest as _;
use ring::digest::{SHA256, digest};

use super::address::PLAIN;
use super::auth::{Found, are_equal};
use super::error::{Reported, RequestError};
use super::runtime::block_on;
use super::{S3Backend, xml};
use crate::model::{Timestamp, hex};
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::engine::{Backend as _, Server as _};
use crate::store::net::coarse_time::CoarseTime;
use crate::store::net::http::{Connection, Method, Request, Response};
use crate::store::net::start_as_text;

/// The object whose answers tell the time to a user who may not list a new store.
const CLOCK: &str = "checks/clock.json";

/// The contents of an object, and their version.
pub(super) struct Object {
    pub(super) body: Vec<u8>,
    pub(super) etag: String,
    /// When the server has written it, by its own clock.
    pub(super) modified: Option<Timestamp>,
}

/// The `ETag` of an object after a write, if the server has named it.
pub(super) struct Stamp(pub(super) Option<String>);

/// What a write demands of the object. Each has a condition, because the policies of some buckets demand one.
#[derive(Clone, Copy)]
pub(super) enum Condition<'a> {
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
        let response = self.send(connection, &Method::GET, &target, &[header], &[], until)?;
        let no_etag = || RequestError::Config("its answers have no valid header 'ETag'".into());
        let etag = match (response.status, known) {
            (200, _) => Some(response.header("etag").ok_or_else(no_etag)?.to_owned()),
            (304, Some(known)) => Some(known.to_owned()),
            _ => match Reported::of(&response, "s3:GetObject") {
                reported if reported.has_code("NoSuchKey") => None,
                reported => return Err(RequestError::Server(reported)),
            },
        };
        let (time, modified) = (self.time_of(&response)?, response.time("last-modified"));
        Ok((etag.map(|etag| Object { body: response.body, etag, modified }), time))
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
            Condition::Missing => ("if-none-match", "*"),
            Condition::Unchanged(etag) => self.if_match(etag),
        };
        // A bucket with Object Lock demands a checksum.
        let checksum = BASE64_STANDARD.encode(Md5::digest(body));
        let mut headers = vec![header, ("content-md5", &checksum)];
        headers.extend(self.address.sse.as_deref().map(|kind| ("x-amz-server-side-encryption", kind)));
        headers.extend(self.address.kms_key.as_deref().map(|key| ("x-amz-server-side-encryption-aws-kms-key-id", key)));
        let response =
            self.send(connection, &Method::PUT, &format!("{}/{name}", self.address.path), &headers, body, until)?;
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

    /// Deletes an object of the store if it has this `ETag`. Returns `false` if the server says that it has not.
    pub(super) fn delete(
        &self,
        connection: &mut Connection,
        name: &str,
        etag: &str,
        until: BootInstant,
    ) -> Result<bool, RequestError> {
        let target = format!("{}/{name}", self.address.path);
        let response = self.send(connection, &Method::DELETE, &target, &[self.if_match(etag)], &[], until)?;
        match (response.status, Reported::of(&response, "s3:DeleteObject")) {
            (200 | 204, _) => Ok(true),
            (status, reported) if status == 412 || reported.has_code("NoSuchKey") => Ok(false),
            (403, reported @ Reported::Status { .. }) if !reported.is_about_credentials() => {
                let objects = format!("{}/{}/*", self.address.bucket, self.address.path);
                Err(RequestError::MayNotDelete(format!("s3:DeleteObject on '{objects}'")))
            }
            (_, reported) => Err(RequestError::Server(reported)),
        }
    }

    fn if_match<'a>(&self, etag: &'a str) -> (&'static str, &'a str) {
        ("if-match", if self.wants_bare_etags.load(Ordering::Relaxed) { etag.trim_matches('"') } else { etag })
    }

    /// Returns the names of the objects in a folder of the store, without the folder, and their `ETag`s.
    pub(super) fn list(&self, folder: &str) -> Result<BTreeMap<String, String>, RequestError> {
        let mut etags = BTreeMap::new();
        let mut next = self.extend_list(self.context(), &mut etags, folder, None)?;
        while let Some(token) = next {
            next = self.extend_list(self.context(), &mut etags, folder, Some(&token))?;
        }
        Ok(etags)
    }

    /// Adds the first page of such a list to `etags`, or the one with this `token`. Returns the token of the next one.
    pub(super) fn extend_list(
        &self,
        cx: Cx,
        etags: &mut BTreeMap<String, String>,
        folder: &str,
        token: Option<&str>,
    ) -> Result<Option<String>, RequestError> {
        let prefix = format!("{}/{folder}/", self.address.path);
        let from = token.map(|token| format!("continuation-token={}&", utf8_percent_encode(token, PLAIN)));
        let from = from.unwrap_or_default();
        let response =
            self.with_connection(cx, |connection, until| self.request_list(connection, folder, &from, until))?;
        if let Some(time) = response.date() {
            self.client.clock.note_coarse(time);
        }
        let body = String::from_utf8_lossy(&response.body);
        let page = xml::elements(&body, "ListBucketResult").next().ok_or(RequestError::Protocol)?;
        etags.extend(xml::elements(&page, "Contents").filter_map(|object| {
            let name = xml::text(&object, "Key")?.strip_prefix(&prefix)?.to_owned();
            Some((name, xml::text(&object, "ETag").unwrap_or_default()))
        }));
        Ok(xml::text(&page, "NextContinuationToken").filter(|token| !token.is_empty()))
    }

    /// Reads one page of the list of a folder. `parameters` has a `&` after each one.
    fn request_list(
        &self,
        connection: &mut Connection,
        folder: &str,
        parameters: &str,
        until: BootInstant,
    ) -> Result<Response, RequestError> {
        let prefix = format!("{}/{folder}/", self.address.path);
        let target = format!("?{parameters}list-type=2&prefix={}", utf8_percent_encode(&prefix, PLAIN));
        let response = self.send(connection, &Method::GET, &target, &[], &[], until)?;
        if response.status != 200 {
            return Err(RequestError::Server(Reported::of(&response, "s3:ListBucket")));
        }
        Ok(response)
    }

    /// Returns the credentials for a request, and their source.
    pub(super) fn login(&self, until: BootInstant) -> Result<Found, RequestError> {
        let now = self.client.clock.estimate().map(|(_, now)| now);
        self.credentials.get(now, until).map_err(RequestError::unchanged)
    }

    /// Sends a request. It is only sent again if the server refuses its credentials and there are newer ones.
    fn send(
        &self,
        connection: &mut Connection,
        method: &Method,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
        until: BootInstant,
    ) -> Result<Response, RequestError> {
        let mut send = |credential: &Credential| {
            let invalid = || RequestError::Login("the credentials contain invalid characters".into()).unchanged();
            let request = Request::builder().method(method).uri(format!("{}/{target}", self.address.server.base));
            let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
            let request = request.header("x-amz-content-sha256", hash(body)).body(());
            let (mut head, ()) = request.map_err(|_| invalid())?.into_parts();
            let signer = RequestSigner::new("s3", &self.address.server.region);
            // The server decides whether the credentials have expired. The signer would ask the clock of this host.
            let credential = &Credential { expires_in: None, ..credential.clone() };
            block_on(signer.sign_request(&self.context, &mut head, Some(credential), None)).map_err(|_| invalid())?;
            let response = connection.send(Request::from_parts(head, body), until).map(with_true_status);
            // MinIO closes the connection after it has refused a write, and does not say so.
            if method == Method::PUT && !response.as_ref().is_ok_and(|response| response.status == 200) {
                connection.close();
            }
            response
        };
        let first = self.login(until)?.credential;
        let response = send(&first)?;
        if !matches!(response.status, 400 | 403) || !Reported::of(&response, "").is_about_credentials() {
            return Ok(response);
        }
        self.credentials.distrust(&first);
        let second = self.login(until)?.credential;
        if !are_equal(&first, &second) {
            return send(&second);
        }
        self.credentials.why_no_others().map_or(Ok(response), |why| Err(RequestError::Server(why).unchanged()))
    }

    /// Returns the time of an answer. Unless that is a success, it is only good enough for ages and waits.
    fn time_of(&self, response: &Response) -> Result<CoarseTime, RequestError> {
        let time =
            response.date().ok_or_else(|| RequestError::Config("its answers have no valid header 'Date'".into()))?;
        Ok(match self.client.clock.estimate() {
            Some((_, known)) if response.status != 200 => CoarseTime { shown: time.shown.max(known), ..time },
            _ => time,
        })
    }

    /// Sends a request that succeeds. Returns the object with the last check of the conditions, and the server's time.
    pub(super) fn ask_time(
        &self,
        connection: &mut Connection,
        until: BootInstant,
    ) -> Result<(Option<Object>, CoarseTime), RequestError> {
        if !self.is_unchecked.load(Ordering::Relaxed)
            && let found @ (Some(_), _) = self.get(connection, &self.check_object(), until)?
        {
            return Ok(found);
        }
        match self.request_list(connection, "checks", "max-keys=1&", until) {
            Ok(page) => return Ok((None, self.time_of(&page)?)),
            // Other servers than AWS grant locks without the right to list.
            Err(RequestError::Server(Reported::Status { status: 403, .. })) => {}
            Err(failure) => return Err(failure),
        }
        self.put(connection, CLOCK, b"{}", Condition::Missing, until)?;
        match self.get(connection, CLOCK, until)? {
            (Some(_), time) => Ok((None, time)),
            (None, _) => Err(RequestError::Protocol),
        }
    }
}

/// Gives an error the status 500 if it has 200. A server may send that before it knows the result.
fn with_true_status(response: Response) -> Response {
    // The body of a record is JSON, and may have any text.
    let body = response.body.trim_ascii_start();
    let is_error = response.status == 200 && body.starts_with(b"<") && xml::has_element(&start_as_text(body), "Error");
    if is_error { response.with_status(500) } else { response }
}

/// Returns the SHA-256 of bytes in hexadecimal digits.
pub(super) fn hash(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}
