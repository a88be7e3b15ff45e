//! The policy of IAM that a user of dlock needs.

use serde_json::{Value, json};

use super::server::Partition;
use super::url::Address;

/// Returns the policy. Without the right to list the whole bucket, AWS does not tell that an object is missing.
pub(super) fn of(address: &Address) -> String {
    let Address { bucket, path, server, kms_key, .. } = address;
    let partition = Partition::of(&server.region).name;
    let bucket = format!("arn:{partition}:s3:::{bucket}");
    let mut statements = vec![
        json!({ "Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject"], "Resource": format!("{bucket}/{path}/*") }),
        json!({ "Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": bucket }),
    ];
    statements.extend(kms_key.as_ref().map(|key| use_of_key(key, &format!("arn:{partition}:kms:{}:*", server.region))));
    format!("{:#}\n", json!({ "Version": "2012-10-17", "Statement": statements }))
}

/// Returns the statement for a key of KMS. `account` is the start of its ARN, unless it is one.
fn use_of_key(key: &str, account: &str) -> Value {
    let (account, name) = key.rsplit_once(':').unwrap_or((account, key));
    let mut statement = json!({ "Effect": "Allow", "Action": ["kms:GenerateDataKey", "kms:Decrypt"] });
    if name.starts_with("alias/") {
        // The ARN of an alias does not stand for its key in a policy.
        statement["Resource"] = format!("{account}:key/*").into();
        statement["Condition"] = json!({ "ForAnyValue:StringEquals": { "kms:ResourceAliases": name } });
    } else {
        statement["Resource"] = format!("{account}:key/{}", name.trim_start_matches("key/")).into();
    }
    statement
}
