# Messages that this version words differently. With these changes, the tests of the last release still apply.
# That release has no warning of a kill after --kill-after.
s/^( *)Self \{ status: output.status, stdout, stderr \}/\1let stderr = stderr.split_inclusive('\\n').filter(|line| !line.contains("killed the processes that had not ended")).collect();\n&/
s/env!\("CARGO_PKG_VERSION"\)/"0.6.0"/
s/asked\("3s"\)(.*)"a renewal times out after 222.2ms"/asked("2s")\1"only safe with up to 400.0ms"/
# A short limit without a unit gets a warning.
/"--max-run", "(0|3\.600)"/! s/("--max-run", "[0-9.]+)"/\1s"/
