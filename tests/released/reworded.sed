# Messages that this version words differently. With these changes, the tests of the last release still apply.
s/env!\("CARGO_PKG_VERSION"\)/"0.8.0"/
s/so the next run repeats it/so the job may count as failed/
