//! The modes of TLS (MySQL, "Command Options for Encrypted Connections").

/// How TLS is used (`ssl-mode`), from the weakest mode to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) enum SslMode {
    Disabled,
    /// With TLS if the server has it.
    Preferred,
    Required,
    /// The certificate must be from a trusted authority.
    VerifyCa,
    /// It must also name the host.
    VerifyIdentity,
}
