# Messages that this version words differently. With these changes, the tests of the last release still apply.
s/env!\("CARGO_PKG_VERSION"\)/"0.8.0"/
