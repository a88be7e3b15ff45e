# Messages that this version words differently. With these changes, the tests of the last release still apply.
# The tests whose commands ignore SIGTERM get the warning of a kill after --kill-after.
s/^impl Done \{/&\n    pub(crate) fn without_kill_warning(mut self) -> Self {\n        self.stderr = self.stderr.split_inclusive('\\n').filter(|line| !line.contains("killed the processes that had not ended")).collect();\n        self\n    }\n/
s/(tree|holder)\.dlock\.finish\(\)|\bvictim\.finish\(\)/&.without_kill_warning()/
/let stubborn = |fn .*(stubborn|a_tree_of_400|a_guardian_that_cannot_read_its_signals|without_a_majority_no_command)/,/^}/ s/\.says\((71|76|124),/.without_kill_warning()&/
/fn (a_command_is_stopped_if_a_call|a_command_of_sudo_gets)/,/^}/ s/(let done = .*);/\1.without_kill_warning();/
s/env!\("CARGO_PKG_VERSION"\)/"0.6.0"/
s/asked\("3s"\)(.*)"a renewal times out after 222.2ms"/asked("2s")\1"only safe with up to 400.0ms"/
# A short limit without a unit gets a warning.
/"--max-run", "(0|3\.600)"/! s/("--max-run", "[0-9.]+)"/\1s"/
# The message of a full store has advice.
s/(cannot write '\{\}': no space left on device)\\n/\1; 'dlock prune' deletes old keys\\n/
