# Messages that this version words differently. With these changes, the tests of the last release still apply.
s/env!\("CARGO_PKG_VERSION"\)/"0.6.0"/
s/asked\("3s"\)(.*)"a renewal times out after 222.2ms"/asked("2s")\1"only safe with up to 400.0ms"/
