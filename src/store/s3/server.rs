//! Finds the server of a bucket, and that of STS: in the URL, or where the AWS CLI finds them.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::address::is_name;
use super::profile::{Files, Setting};
use crate::store::net::http::{self, Uri};
use crate::store::net::socket::Endpoint;

/// A group of regions of AWS with its own names.
pub(super) struct Partition {
    /// The start of the names of its regions.
    regions: &'static str,
    /// Its name in an ARN.
    pub(super) name: &'static str,
    domain: &'static str,
    /// The domain of the hosts with IPv6, except those of S3.
    dual_stack_domain: &'static str,
}

/// The partitions, from `partitions.json` of the AWS SDKs.
const PARTITIONS: [Partition; 8] = [
    partition("cn-", "aws-cn", "amazonaws.com.cn", "api.amazonwebservices.com.cn"),
    partition("eusc-", "aws-eusc", "amazonaws.eu", "api.amazonwebservices.eu"),
    partition("us-gov-", "aws-us-gov", "amazonaws.com", "api.aws"),
    partition("us-iso-", "aws-iso", "c2s.ic.gov", "api.aws.ic.gov"),
    partition("us-isob-", "aws-iso-b", "sc2s.sgov.gov", "api.aws.scloud"),
    partition("eu-isoe-", "aws-iso-e", "cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"),
    partition("us-isof-", "aws-iso-f", "csp.hci.ic.gov", "api.aws.hci.ic.gov"),
    partition("", "aws", "amazonaws.com", "api.aws"),
];

const fn partition(
    regions: &'static str,
    name: &'static str,
    domain: &'static str,
    dual_stack_domain: &'static str,
) -> Partition {
    Partition { regions, name, domain, dual_stack_domain }
}

impl Partition {
    pub(super) fn of(region: &str) -> &'static Self {
        let [.., usual] = &PARTITIONS;
        PARTITIONS.iter().find(|partition| region.starts_with(partition.regions)).unwrap_or(usual)
    }
}

/// The server of a bucket. A nested run inherits it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Server {
    /// The URL of another server than AWS.
    pub(super) endpoint: Option<String>,
    pub(super) region: String,
    /// The URL of the bucket, without a `/` at its end.
    pub(super) base: String,
    pub(super) ca: Option<PathBuf>,
    /// The origins of the endpoint and the region.
    pub(super) endpoint_from: String,
    pub(super) region_from: String,
}

/// The parameters of a store's URL that take the place of settings.
pub(super) struct Named {
    pub(super) endpoint: Option<String>,
    pub(super) region: Option<String>,
    pub(super) ca: Option<String>,
}

impl Server {
    pub(super) fn find(bucket: &str, named: &Named, settings: Settings, here: &Path) -> Result<Self, String> {
        let of_url = |value: &Option<String>| Some(Setting { value: value.clone()?, from: "the URL".into() });
        let region = of_url(&named.region).or_else(|| settings.variable("AWS_REGION"));
        let region = region.or_else(|| settings.get("AWS_DEFAULT_REGION", "region"));
        let (region, region_from) = match region {
            None => ("us-east-1".into(), "default".into()),
            Some(Setting { value, from }) if value == "aws-global" => ("us-east-1".into(), from),
            Some(Setting { value, from }) if is_name(&value) => (value, from),
            Some(Setting { from, .. }) => return Err(format!("{from}: a region has letters, digits and '-'")),
        };
        let configured = match of_url(&named.endpoint) {
            None => settings.endpoint("s3")?,
            named => named,
        };
        let endpoint = configured.as_ref().map(parse_endpoint).transpose()?;
        let base = match &endpoint {
            Some(endpoint) => format!("{endpoint}/{bucket}"),
            // The certificate of AWS does not cover such names as hosts.
            None if bucket.contains(['.', '_']) => format!("https://{}/{bucket}", settings.host_of_s3(&region)),
            None => format!("https://{bucket}.{}", settings.host_of_s3(&region)),
        };
        let ca = of_url(&named.ca).or_else(|| settings.get("AWS_CA_BUNDLE", "ca_bundle"));
        let endpoint_from = configured.map_or("default".into(), |setting| setting.from);
        Ok(Self { endpoint, region, base, ca: ca.map(|file| here.join(file.value)), endpoint_from, region_from })
    }

    /// Returns the host and the port.
    pub(super) fn address(&self) -> Option<Endpoint> {
        http::endpoint_of(&self.base.parse().ok()?)
    }
}

/// Returns the URL of STS for a store in this region.
pub(super) fn sts_url(files: &Files, region: &str) -> Result<String, String> {
    let settings = Settings::All(files);
    if let Some(configured) = settings.endpoint("sts")? {
        return parse_endpoint(&configured);
    }
    let (partition, is_dual_stack) = (Partition::of(region), settings.is_dual_stack());
    // The usual hosts of GovCloud meet FIPS.
    let has_fips_host = settings.is_fips() && (is_dual_stack || partition.name != "aws-us-gov");
    let service = if has_fips_host { "sts-fips" } else { "sts" };
    let domain = if is_dual_stack { partition.dual_stack_domain } else { partition.domain };
    Ok(format!("https://{service}.{region}.{domain}"))
}

/// Returns the URL of a server with its host in lower case, and without a `/` at its end.
fn parse_endpoint(Setting { value, from }: &Setting) -> Result<String, String> {
    let text = value.trim_end_matches('/');
    let path_start = text.match_indices('/').nth(2).map_or(text.len(), |(at, _)| at);
    let url = text[..path_start].to_ascii_lowercase() + &text[path_start..];
    // A path is part of the servers of some providers. In the URL of a store it is more likely the bucket.
    let is_plain = !url.contains(['@', '?', '#']) && (path_start == text.len() || from != "the URL");
    match url.parse::<Uri>().ok().as_ref().and_then(http::endpoint_of) {
        Some(_) if is_plain => Ok(url),
        _ => Err(format!("{from}: write 'endpoint' or AWS_ENDPOINT_URL as 'https://HOST[:PORT]'")),
    }
}

/// What counts besides the URL.
#[derive(Clone, Copy)]
pub(super) enum Settings<'a> {
    None,
    Variables,
    /// The variables, and after them the profile in use.
    All(&'a Files),
}

impl Settings<'_> {
    fn variable(&self, name: &str) -> Option<Setting> {
        Setting::of_variable(name).filter(|_| !matches!(self, Self::None))
    }

    const fn files(&self) -> Option<&Files> {
        if let Self::All(files) = self { Some(files) } else { None }
    }

    fn get(&self, variable: &str, key: &str) -> Option<Setting> {
        self.variable(variable).or_else(|| self.files()?.selected_profile().get(key))
    }

    fn is_on(&self, variable: &str, key: &str) -> bool {
        self.get(variable, key).is_some_and(|setting| setting.is_true())
    }

    fn is_fips(&self) -> bool {
        self.is_on("AWS_USE_FIPS_ENDPOINT", "use_fips_endpoint")
    }

    fn is_dual_stack(&self) -> bool {
        self.is_on("AWS_USE_DUALSTACK_ENDPOINT", "use_dualstack_endpoint")
    }

    /// Returns the server that takes the place of AWS for a service.
    fn endpoint(&self, service: &str) -> Result<Option<Setting>, String> {
        if self.is_on("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "ignore_configured_endpoint_urls") {
            return Ok(None);
        }
        let variable = self.variable(&format!("AWS_ENDPOINT_URL_{}", service.to_uppercase()));
        let variable = variable.or_else(|| self.variable("AWS_ENDPOINT_URL"));
        let (None, Some(files)) = (&variable, self.files()) else { return Ok(variable) };
        let profile = files.selected_profile();
        let Some(Setting { value: name, from }) = profile.get("services") else {
            return Ok(profile.get("endpoint_url"));
        };
        let services = files.in_config("services", &name);
        let services = services.ok_or_else(|| format!("{from}: the config file has no such section [services …]"))?;
        Ok(services.nested(service, "endpoint_url").or_else(|| profile.get("endpoint_url")))
    }

    fn host_of_s3(&self, region: &str) -> String {
        let own_setting =
            self.files().and_then(|files| files.selected_profile().nested("s3", "use_dualstack_endpoint"));
        let is_dual_stack = own_setting.is_some_and(|setting| setting.is_true()) || self.is_dual_stack();
        let fips = if self.is_fips() { "-fips" } else { "" };
        let dual_stack = if is_dual_stack { ".dualstack" } else { "" };
        format!("s3{fips}{dual_stack}.{region}.{}", Partition::of(region).domain)
    }
}
