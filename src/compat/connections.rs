//! The released name of a method that programs can reach through `Store::connections`.

use crate::store::Connections;

impl dyn Connections + '_ {
    /// Lets the next request open a new connection. If the server still `is_silent`, another member of its cluster comes first.
    pub fn doubt(&self, is_silent: bool) {
        if is_silent {
            self.reconnect_elsewhere();
        } else {
            self.reconnect();
        }
    }
}
