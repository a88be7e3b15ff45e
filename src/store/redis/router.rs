//! Sends each request to the server that has the key.

use redis::{Cmd, Value};

use super::address::{Address, Endpoint, Servers};
use super::cluster::{self, ClusterMap, MIN_TRY, Range, Redirection, RoutedCommand};
use super::error::RequestError;
use super::fan_out::fan_out;
use super::pool::{ConnectionPool, RequestOptions, is_refusal};
use super::sentinel::MasterResolver;
use crate::os::clock::BootInstant;
use crate::store::Cx;

/// The servers of a store.
pub(super) struct Router {
    pub(super) pool: ConnectionPool,
    topology: Topology,
}

enum Topology {
    One(Endpoint),
    Sentinel(MasterResolver),
    Cluster(ClusterMap),
}

impl Router {
    pub(super) fn new(address: &Address) -> Self {
        let topology = match &address.servers {
            Servers::One(server) => Topology::One(server.clone()),
            Servers::Sentinel(sentinels) => Topology::Sentinel(MasterResolver::new(sentinels)),
            Servers::Cluster(seeds) => Topology::Cluster(ClusterMap::new(seeds)),
        };
        Self { pool: ConnectionPool::new(&address.access), topology }
    }

    /// Uses the credentials of `address` for new connections.
    pub(super) fn use_credentials(&self, address: &Address) {
        self.pool.use_credentials(&address.access);
        if let (Topology::Sentinel(resolver), Servers::Sentinel(sentinels)) = (&self.topology, &address.servers) {
            resolver.use_credentials(sentinels);
        }
    }

    /// Lets the next request open a new connection, and ask which server is in charge.
    pub(super) fn reconnect(&self) {
        self.pool.distrust_all();
        match &self.topology {
            Topology::One(_) => {}
            Topology::Sentinel(resolver) => resolver.forget_any(),
            Topology::Cluster(map) => map.forget_all(),
        }
    }

    /// Returns whether another server may take over if one fails.
    pub(super) fn has_failover(&self) -> bool {
        !matches!(self.topology, Topology::One(_))
    }

    pub(super) fn cluster(&self) -> Option<&ClusterMap> {
        if let Topology::Cluster(map) = &self.topology { Some(map) } else { None }
    }

    /// Sends a command, and returns the reply and the server that sent it.
    pub(super) fn ask(
        &self,
        request: &RoutedCommand,
        options: RequestOptions,
    ) -> Result<(Value, Endpoint), RequestError> {
        match &self.topology {
            Topology::One(server) => self.ask_at(server, &request.command, options),
            Topology::Sentinel(resolver) => self
                .ask_master(resolver, std::slice::from_ref(&request.command), options)
                .and_then(|(mut replies, server)| Ok((replies.pop().ok_or(RequestError::Protocol)?, server))),
            Topology::Cluster(map) => self.ensure_known(map, options.until).and_then(|()| {
                map.ask(request, options, |server, command, options| {
                    let asked = self.ask_at(server, command, options);
                    if asked.is_err() {
                        self.pool.distrust(options.cx, server);
                    }
                    asked.map(|(reply, _)| reply)
                })
            }),
        }
    }

    /// Sends many commands that may be repeated, in one batch per server.
    ///
    /// Returns the indexes of the requests of each batch, with their replies or the error of the batch.
    pub(super) fn ask_all(&self, requests: &[RoutedCommand], options: RequestOptions) -> Vec<(Vec<usize>, Answers)> {
        let batch =
            |indexes: &[usize]| indexes.iter().map(|index| requests[*index].command.clone()).collect::<Vec<_>>();
        let all: Vec<usize> = (0..requests.len()).collect();
        let map = match &self.topology {
            Topology::One(server) => return vec![(all.clone(), self.ask_many_at(server, &batch(&all), options))],
            Topology::Sentinel(resolver) => {
                return vec![(all.clone(), self.ask_master(resolver, &batch(&all), options))];
            }
            Topology::Cluster(map) => map,
        };
        // Ignore errors: requests without a known server are sent one by one.
        let _ = self.ensure_known(map, options.until);
        let groups: Vec<_> = map.by_owner(requests.iter().map(|request| request.slot)).into_iter().collect();
        // Ask in parallel, so that a silent node does not use up the time of the others.
        let answers = fan_out(&groups, |(server, indexes)| match server {
            Some(server) => self.ask_all_at(server, requests, indexes.clone(), options),
            None => indexes.iter().map(|index| self.ask_one(requests, *index, options)).collect(),
        });
        match answers {
            Ok(answers) => answers.into_iter().flatten().collect(),
            Err(error) => vec![(all, Err(RequestError::Io(error)))],
        }
    }

    /// Sends the requests with these indexes to `server`, which is expected to have their slots.
    pub(super) fn ask_all_at(
        &self,
        server: &Endpoint,
        requests: &[RoutedCommand],
        indexes: Vec<usize>,
        options: RequestOptions,
    ) -> Vec<(Vec<usize>, Answers)> {
        let commands: Vec<Cmd> = indexes.iter().map(|index| requests[*index].command.clone()).collect();
        let (replies, server) = match self.ask_many_at(server, &commands, options) {
            Ok(asked) => asked,
            Err(failure) => {
                self.update_route(options.cx, 0, server, None);
                // If another node has taken over, it has all of these slots. Without time for another try, the
                // error stays that of `server`.
                let first = indexes.first().filter(|_| options.until.left() > MIN_TRY);
                if first.is_some_and(|first| self.ask_one(requests, *first, options).1.is_ok()) {
                    return indexes.into_iter().map(|index| self.ask_one(requests, index, options)).collect();
                }
                return vec![(indexes, Err(failure))];
            }
        };
        let is_there = |(_, reply): &(usize, Value)| Redirection::read(reply, &server).is_none();
        let (there, elsewhere): (Vec<_>, Vec<_>) = indexes.into_iter().zip(replies).partition(is_there);
        let elsewhere = elsewhere.into_iter().map(|(index, _)| self.ask_one(requests, index, options));
        let (indexes, replies) = there.into_iter().unzip();
        std::iter::once((indexes, Ok((replies, server)))).chain(elsewhere).collect()
    }

    fn ask_one(&self, requests: &[RoutedCommand], index: usize, options: RequestOptions) -> (Vec<usize>, Answers) {
        let answer = self.ask(&requests[index], options);
        (vec![index], answer.map(|(reply, server)| (vec![reply], server)))
    }

    /// Reads the topology of a cluster unless it is known.
    fn ensure_known(&self, map: &ClusterMap, until: BootInstant) -> Result<(), RequestError> {
        if map.is_known() {
            return Ok(());
        }
        // Leave time for the request itself.
        let known = self.slots(BootInstant::now().after(until.left() / 2));
        known.map(drop).map_err(RequestError::unchanged)
    }

    /// Reads which nodes of a cluster have which slots.
    pub(super) fn slots(&self, until: BootInstant) -> Result<Vec<Range>, RequestError> {
        let Topology::Cluster(map) = &self.topology else { return Ok(Vec::new()) };
        map.ask_any(until, |node, until| {
            let (replies, _) = self.ask_many_at(node, &[cluster::slots()], RequestOptions::until(until))?;
            let reply = replies.first().ok_or(RequestError::Protocol)?;
            map.read_slots(reply, node).map_err(|failure| failure.at_server(node))
        })
    }

    /// Returns the server that has a slot, as far as is known.
    pub(super) fn server_of(&self, slot: u16, until: BootInstant) -> Result<Endpoint, RequestError> {
        match &self.topology {
            Topology::One(server) => Ok(server.clone()),
            Topology::Sentinel(resolver) => resolver.master(until).map(|(master, _)| master),
            Topology::Cluster(map) => {
                self.ensure_known(map, until)?;
                map.server_of(slot)
            }
        }
    }

    /// Returns the *home* of the server that has a slot: its lowest slot, in which it keeps facts about itself.
    pub(super) fn home_of(&self, slot: u16, until: BootInstant) -> Result<u16, RequestError> {
        self.cluster().map_or(Ok(()), |map| self.ensure_known(map, until))?;
        Ok(self.known_home_of(slot))
    }

    /// Does the same without a request.
    pub(super) fn known_home_of(&self, slot: u16) -> u16 {
        self.cluster().map_or(0, |map| map.home_of(slot))
    }

    /// Returns the homes of all servers.
    pub(super) fn homes(&self, until: BootInstant) -> Result<Vec<u16>, RequestError> {
        let Some(map) = self.cluster() else { return Ok(vec![0]) };
        self.ensure_known(map, until).map(|()| map.homes())
    }

    /// Updates the topology after a server failed or refused a command. Returns the redirection in its reply, if any.
    pub(super) fn update_route(
        &self,
        cx: Cx,
        slot: u16,
        server: &Endpoint,
        refusal: Option<&Value>,
    ) -> Option<Redirection> {
        match &self.topology {
            Topology::One(_) => return None,
            Topology::Sentinel(resolver) => resolver.forget(server),
            Topology::Cluster(map) => {
                let redirection = refusal.and_then(|reply| Redirection::read(reply, server));
                match &redirection {
                    Some(Redirection::Moved(to)) => map.learn(slot, to),
                    Some(Redirection::Ask(_)) => {}
                    _ => map.forget(server),
                }
                if redirection.is_some() {
                    return redirection;
                }
            }
        }
        self.pool.distrust(cx, server);
        None
    }

    fn ask_at(
        &self,
        server: &Endpoint,
        command: &Cmd,
        options: RequestOptions,
    ) -> Result<(Value, Endpoint), RequestError> {
        let (mut replies, server) = self.ask_many_at(server, std::slice::from_ref(command), options)?;
        Ok((replies.pop().ok_or(RequestError::Protocol)?, server))
    }

    pub(super) fn ask_many_at(&self, server: &Endpoint, commands: &[Cmd], options: RequestOptions) -> Answers {
        let replies = self.pool.ask(server, commands, options);
        replies.map(|replies| (replies, server.clone())).map_err(|failure| failure.at_server(server))
    }

    /// Sends commands to the known master. If that is no longer the master, asks the sentinels and tries once more.
    fn ask_master(&self, resolver: &MasterResolver, commands: &[Cmd], options: RequestOptions) -> Answers {
        loop {
            let (master, is_fresh) = resolver.master(options.until)?;
            let asked = self.ask_many_at(&master, commands, options);
            let is_served = asked.as_ref().is_ok_and(|(replies, _)| !replies.iter().any(is_refusal));
            let is_unexecuted = match &asked {
                Ok((replies, _)) => matches!(&replies[..], [Value::ServerError(error)] if error.code() == "READONLY"),
                Err(failure) => failure.is_unsent(),
            };
            if is_served {
                return asked;
            }
            resolver.forget(&master);
            self.pool.distrust(options.cx, &master);
            if is_fresh || !is_unexecuted {
                return asked;
            }
        }
    }
}

/// Replies and the server that sent them.
pub(super) type Answers = Result<(Vec<Value>, Endpoint), RequestError>;
