//! dlock and its command as processes: signals, terminals, services, and scripts that hold a key.

mod acquire_while;
mod background;
mod cancel;
mod kill_after;
mod overhead;
mod run;
mod signals;
mod steps;
mod stop;
mod surroundings;
mod system_errors;
mod systemd;
mod terminal;
mod trees;
mod work;
