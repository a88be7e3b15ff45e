//! Tests that only concern Kubernetes. Tests for all stores are in the files of their topics.

mod oracle;
