//! The store `nfs:`: its directory, faults of its clients, and a real server.

mod directory;
mod faults;
mod real;
