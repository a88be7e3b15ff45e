//! Sends single requests to the API server.

use std::sync::Arc;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::address::Address;
use super::auth::{Credentials, Login};
use super::error::{RequestError, ServerError};
use super::lease::PREFIX_LABEL;
use crate::os::clock::BootInstant;
use crate::store::api::error::shown;
use crate::store::net::cancel::CancelToken;
use crate::store::net::coarse_time::CoarseTime;
use crate::store::net::http::{self, Lines, Method, Request, Response};
use crate::store::net::masking;
use crate::store::net::pool::PooledConnection;

/// A client for the Leases of one namespace.
pub(super) struct Api {
    pub(super) address: Address,
    pub(super) login: Arc<Login>,
}

/// A connection with the credentials of its TLS session.
pub(in crate::store) struct Connection {
    pub(super) http: http::Connection,
    credentials: Arc<Credentials>,
}

/// An answer of the server, with any status.
pub(super) struct Answer {
    pub(super) code: u16,
    pub(super) body: Value,
    time: Option<CoarseTime>,
    /// The verb of the request in RBAC.
    verb: &'static str,
    /// The server's message, without the token.
    message: String,
    retry_after: Option<Duration>,
}

impl PooledConnection for Connection {
    fn is_usable(&mut self) -> bool {
        true
    }
}

impl Api {
    pub(super) fn new(address: &Address) -> Self {
        Self { address: address.clone(), login: Login::of(address) }
    }

    /// Returns a connection. Its first request opens the socket.
    pub(super) fn connect(&self, until: BootInstant) -> Result<Connection, RequestError> {
        let cluster = self.address.cluster.as_ref().map_err(|why| RequestError::Config(why.clone()).unchanged())?;
        let credentials = self.login.credentials(until).map_err(RequestError::unchanged)?;
        let http = http::Connection::new(cluster.endpoint.clone(), Arc::clone(&credentials.security));
        Ok(Connection { http, credentials })
    }

    /// Returns the path of the Leases, followed by `rest`.
    pub(super) fn leases(&self, rest: &str) -> String {
        format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases{rest}", self.address.namespace)
    }

    /// Returns the path of the Lease with this name as a list, or that of all Leases of the store. It has a query.
    pub(super) fn selection(&self, name: Option<&str>) -> String {
        self.leases(&match name {
            Some(name) => format!("?fieldSelector=metadata.name%3D{name}"),
            None => format!("?labelSelector={}%3D{}", encoded(PREFIX_LABEL), self.address.prefix),
        })
    }

    /// Sends a request with a `verb` of RBAC. Only a request whose credentials were refused is sent once more.
    pub(super) fn send(
        &self,
        connection: &mut Connection,
        verb: &'static str,
        path: &str,
        body: &[u8],
        until: BootInstant,
    ) -> Result<Answer, RequestError> {
        let send = |http: &mut http::Connection, request: Request<&[u8]>| http.send(request, until);
        let (response, token) = self.with_login(connection, verb, path, body, until, send)?;
        Ok(Answer::new(&response, &response.body, verb, &token))
    }

    /// Starts to watch a [`Self::selection`] for changes after a `version`. Without one, the first events show each Lease.
    pub(super) fn watch(
        &self,
        connection: &mut Connection,
        selection: &str,
        version: Option<&str>,
        until: BootInstant,
    ) -> Result<Lines, RequestError> {
        let path = format!("{selection}&watch=true&resourceVersion={}", encoded(version.unwrap_or_default()));
        let send =
            |http: &mut http::Connection, request: Request<&[u8]>| http.stream(request, until, CancelToken::default());
        let (mut response, token) = self.with_login(connection, "watch", &path, &[], until, send)?;
        if response.status == 200 {
            return Ok(response.body);
        }
        let status = response.body.next(until)?.unwrap_or_default();
        Err(Answer::new(&response, &status, "watch", &token).into_error())
    }

    /// Passes a request with the newest credentials to `send`. Returns the response, and the token that was sent.
    fn with_login<B>(
        &self,
        connection: &mut Connection,
        verb: &str,
        path: &str,
        body: &[u8],
        until: BootInstant,
        send: impl Fn(&mut http::Connection, Request<&[u8]>) -> Result<Response<B>, RequestError>,
    ) -> Result<(Response<B>, String), RequestError> {
        let server = self.address.cluster.as_ref().map_or("", |cluster| &cluster.server);
        let method = match verb {
            "create" => Method::POST,
            "update" => Method::PUT,
            "delete" => Method::DELETE,
            _ => Method::GET,
        };
        let mut try_once = || {
            let credentials = self.login.credentials(until).map_err(RequestError::unchanged)?;
            if !Arc::ptr_eq(&credentials, &connection.credentials) {
                *connection = self.connect(until)?;
            }
            let token = connection.credentials.token.as_ref().map(super::kubeconfig::Data::read).transpose();
            let token =
                token.map_err(|why| RequestError::Login(why).unchanged())?.unwrap_or_default().trim().to_owned();
            let mut request = Request::builder().method(&method).uri(format!("{server}{path}"));
            request = request.header("accept", "application/json").header("content-type", "application/json");
            if !token.is_empty() {
                request = request.header("authorization", format!("Bearer {token}"));
            }
            let invalid = |_| RequestError::Config("the token or the server's URL has a forbidden character".into());
            let response = send(&mut connection.http, request.body(body).map_err(invalid)?);
            // A certificate or an authority may have been replaced, too.
            let is_refused = |failure: &RequestError| matches!(failure.cause(), RequestError::Tls(_));
            if response.as_ref().map_or_else(is_refused, |response| response.status == 401) {
                self.login.discard(&connection.credentials);
            }
            Ok((response?, token))
        };
        match try_once() {
            Ok((response, _)) if response.status == 401 => try_once(),
            answered => answered,
        }
    }
}

impl Answer {
    fn new<B>(response: &Response<B>, body: &[u8], verb: &'static str, token: &str) -> Self {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let message = shown(&masking::without(body["message"].as_str().unwrap_or_default(), [token], &[]));
        Self { code: response.status, body, time: response.date(), verb, message, retry_after: response.retry_after() }
    }

    /// Returns the answer if it reports a success with an object of this kind, and its error otherwise.
    pub(super) fn of_kind(self, kind: &str) -> Result<Self, RequestError> {
        match self.code {
            200 | 201 if self.body["kind"] == kind => Ok(self),
            200..300 => Err(RequestError::Protocol),
            _ => Err(self.into_error()),
        }
    }

    /// Returns whether the API server itself, and no proxy, says that a Lease does not exist.
    pub(super) fn is_missing_lease(&self) -> bool {
        self.code == 404 && self.body["details"]["kind"] == "leases"
    }

    pub(super) fn time(&self) -> Result<CoarseTime, RequestError> {
        self.time.ok_or_else(|| RequestError::Config("its answers have no 'Date', which dlock needs as a clock".into()))
    }

    pub(super) fn into_error(self) -> RequestError {
        let Self { code, verb, message, retry_after, .. } = self;
        RequestError::Server(ServerError::Status { code, verb, message, retry_after })
    }
}

/// Returns a text as a value in a query.
pub(super) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
