# Messages that this version words differently. With these changes, the tests of the last release still apply.
s/env!\("CARGO_PKG_VERSION"\)/"0.8.0"/
# A new Redis server would make each test wait for its grace.
s|"--ignore-signal=XFSZ", program\]|"--ignore-signal=XFSZ", concat!("LD_PRELOAD=", env!("CARGO_MANIFEST_DIR"), "/old_server.so"), program]|
# Redis has one further key.
s|("the server lists its keys"\);)$|\1 keys.retain(\|key\| !key.ends_with(":server"));|
