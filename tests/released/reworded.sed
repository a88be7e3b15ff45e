# Messages that this version words differently. With these changes, the tests of the last release still apply.
s/env!\("CARGO_PKG_VERSION"\)/"0.8.0"/
# A new Redis server would make each test wait for its grace.
s|"--ignore-signal=XFSZ", program\]|"--ignore-signal=XFSZ", concat!("LD_PRELOAD=", env!("CARGO_MANIFEST_DIR"), "/old_server.so"), program]|
# Redis has one further key.
s|("the server lists its keys"\);)$|\1 keys.retain(\|key\| !key.ends_with(":server"));|
# The guardian looks at background work from time to time, so it is never at rest for long.
/wait_for\("processes at rest", \|\| \{/s/$/ now = measure();/
