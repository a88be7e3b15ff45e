//! Describes a share for `dlock doctor`, and names the risks that no client can see.

use std::fs;
use std::time::Duration;

use super::NfsAddress;
use super::protocol::Facts;
use crate::codes::FindingId;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::directory::doctor::{KeyEntry, check_file_system, check_rights, check_space};

/// The setting by which newer Linux clients ask for delegations of directories.
const DIRECTORY_DELEGATIONS: &str = "/sys/module/nfsv4/parameters/directory_delegations";

/// How long clients of NFS 4 wait after a restart of a server with the defaults of Linux.
const GRACE_PERIOD: Duration = Duration::from_secs(105);

/// Returns the diagnosis of a store whose holders survive a `silence` of this length.
pub(super) fn diagnose(address: &NfsAddress, facts: &Facts, silence: Duration) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    diagnosis.know("directory", address.path.display().to_string());
    check_file_system(facts.file_system, &mut diagnosis);
    // The type, the source and the options follow the dash; see proc_pid_mountinfo(5).
    let mount = facts.mount.as_deref().and_then(|line| line.split_once(" - ")).unwrap_or_default().1;
    if !facts.file_system.is_nfs() {
        diagnosis.know("server", "this machine; other hosts only share the locks if they mount this directory");
    } else if let [_, source, options] = mount.split(' ').collect::<Vec<_>>()[..] {
        diagnosis.know("server", source.replace("\\040", " "));
        diagnosis.know("mount_options", options);
        check_delegations(options, &mut diagnosis);
    }
    check_rights(facts.rights, &mut diagnosis);
    KeyEntry::DIRECTORY.check_sharing(facts.rights, &facts.unshared, &mut diagnosis);
    check_space(facts.space, &mut diagnosis);
    if let Some(name) = &facts.lock_file {
        diagnosis.findings.push(Finding::warning(
            FindingId::MixedDirectory,
            format!("the directory also has '{name}', as a 'file:' store does"),
            "dlock 0.4.0 accepts 'file:' for this directory on the server, and its jobs do not see the locks of 'nfs:'",
            "upgrade dlock there, give its jobs the 'nfs:' URL, and remove the files '*.lock'",
        ));
    }
    diagnosis.findings.push(Finding::note(
        FindingId::UnknownSync,
        "dlock cannot see whether the server exports the share with 'async'",
        "such a server can lose confirmed writes in a crash, and two jobs can then hold the same key",
        "check that 'exportfs -v' on the server shows 'sync'",
    ));
    if silence < GRACE_PERIOD {
        diagnosis.findings.push(Finding::note(
            FindingId::GracePeriod,
            format!("a job with this ttl survives an outage of {}s", silence.as_secs()),
            format!(
                "after a restart of a Linux server, clients of NFS 4 wait up to {}s, and dlock stops the command",
                GRACE_PERIOD.as_secs()
            ),
            "remove 'ttl' from the config file: the default outlasts that grace period",
        ));
    }
    diagnosis
}

/// Warns if this host asks for delegations of directories on a mount with these `options`. They came with NFS 4.1.
fn check_delegations(options: &str, diagnosis: &mut Diagnosis) {
    let has_delegations = options.split(',').any(|option| option.starts_with("vers=4.") && option != "vers=4.0");
    // Older kernels lack the setting.
    if !has_delegations || fs::read_to_string(DIRECTORY_DELEGATIONS).unwrap_or_default().trim() != "Y" {
        return;
    }
    diagnosis.findings.push(Finding::warning(
        FindingId::DirectoryDelegations,
        "this host asks the server for delegations of directories",
        "if the server grants them, runs on other hosts wait for this one, and their jobs stop if it loses its network",
        format!("write 'N' to {DIRECTORY_DELEGATIONS} on each client, and keep that with 'options nfsv4 directory_delegations=N' in /etc/modprobe.d"),
    ));
}
