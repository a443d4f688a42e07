//! Opens a repository from its URL and options file. Typos are reported before any request is sent.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path as FilePath, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::{BackoffConfig, ClientConfigKey, ObjectStore, RetryConfig};
use regent_core::Reason;

use super::directory::Directory;
use super::http::{APPLIED_OPTIONS, Connector};
use crate::error::Error;

/// Additional trusted certificates. It is the only option that `object_store` does not define.
const CA_FILE: &str = "ca_file";
const URL_HINT: &str = "use s3://bucket/path, gs://bucket/path, az://container/path, or file:///directory";

pub(super) type Options = BTreeMap<String, String>;

/// Reads a file that must not be world-readable.
pub(crate) fn read_secret(path: &FilePath) -> Result<String, Error> {
    let read = || {
        let mode = std::fs::metadata(path)?.permissions().mode();
        std::fs::read_to_string(path).map(|text| (text, mode))
    };
    let (text, mode) = read().map_err(Error::local("read", path))?;
    if mode & 0o007 != 0 {
        return Err(Error::Invalid(
            Reason::ConfigInvalid.tag(format!("{0} is world-readable: run `chmod 600 {0}`", path.display())),
        ));
    }
    Ok(text)
}

/// Reads `name = value` lines, or a directory with one file per option, as Kubernetes mounts a Secret.
pub(super) fn read(path: &FilePath) -> Result<Options, Error> {
    if path.is_dir() {
        return read_option_dir(path);
    }
    let text = read_secret(path)?;
    let lines = text.lines().enumerate().map(|(number, line)| (number + 1, line.trim()));
    let options = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(number, line)| {
        let (name, value) = line.split_once('=').ok_or_else(|| {
            Error::Invalid(Reason::ConfigInvalid.tag(format!("{}: line {number} is not `name = value`", path.display())))
        })?;
        let value = value.trim();
        let unquoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value);
        Ok((name.trim().to_ascii_lowercase(), unquoted.to_owned()))
    });
    options.collect()
}

fn read_option_dir(path: &FilePath) -> Result<Options, Error> {
    let read_error = || Error::local("read", path);
    let mut options = Options::new();
    for entry in std::fs::read_dir(path).map_err(read_error())? {
        let file = entry.map_err(read_error())?.path();
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_ascii_lowercase();
        // Skip `url`, which is the repository's location, and names that start with a dot, which belong to the Secret mount.
        if name == "ca.crt" {
            options.insert(CA_FILE.to_owned(), file.display().to_string());
        } else if !name.starts_with('.') && name != "url" && file.is_file() {
            let value = std::fs::read_to_string(&file).map_err(Error::local("read", &file))?;
            options.insert(name, value.trim().to_owned());
        }
    }
    if options.is_empty() {
        let reason = "it contains no options: check that the Secret exists and has keys such as aws_access_key_id";
        return Err(Error::Invalid(Reason::ConfigInvalid.tag(format!("{}: {reason}", path.display()))));
    }
    Ok(options)
}

/// The options with checksums on uploads, and one request for each delete. `None` if the store is not S3.
pub(super) fn for_second_client(url: &str, options: &Options) -> Option<Options> {
    let is_chosen = options.keys().any(|name| matches!(name.parse(), Ok(AmazonS3ConfigKey::Checksum)));
    let added =
        [("aws_disable_bulk_delete", "true")].into_iter().chain((!is_chosen).then_some(("aws_checksum_algorithm", "sha256")));
    let added = added.map(|(name, value)| (name.to_owned(), value.to_owned()));
    url.starts_with("s3://").then(|| options.clone().into_iter().chain(added).collect())
}

/// Client options that have no effect. Released versions accepted them, so they are not an error.
pub(super) fn ignored(options: &Options) -> impl Iterator<Item = &String> {
    options.keys().filter(|name| {
        let name = ["aws_", "azure_", "google_"].iter().find_map(|cloud| name.strip_prefix(cloud)).unwrap_or(name);
        name.parse::<ClientConfigKey>().is_ok_and(|key| !APPLIED_OPTIONS.contains(&key))
    })
}

/// The store of a URL, and the path in it.
pub(super) fn build(url: &str, mut options: Options) -> Result<(Arc<dyn ObjectStore>, Path), Error> {
    let invalid = |reason: String| Error::Invalid(Reason::ConfigInvalid.tag(format!("backup.store: {reason}")));
    let (scheme, rest) = url.split_once("://").ok_or_else(|| invalid(format!("'{url}' is not a URL: {URL_HINT}")))?;
    if scheme == "file" {
        let directory = super::local_path(url).filter(|path| path.is_absolute());
        let directory = directory.ok_or_else(|| invalid(format!("'{url}' needs an absolute path: file:///directory")))?;
        if let Some(name) = options.keys().next() {
            return Err(invalid(format!("a file:// repository takes no options, but '{name}' is set")));
        }
        if !directory.is_dir() {
            return Err(Error::Invalid(
                Reason::RepositoryUnreachable
                    .tag(format!("backup.store: there is no directory {0}: create or mount it first", directory.display())),
            ));
        }
        let store = Directory::open(directory).map_err(|error| invalid(error.to_string()))?;
        return Ok((Arc::new(store), Path::default()));
    }
    let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() {
        return Err(invalid(format!("'{url}' names no bucket: {URL_HINT}")));
    }
    let path = Path::parse(path).map_err(|error| invalid(error.to_string()))?;
    let ca_file = options.remove(CA_FILE).map(PathBuf::from);
    let is_endpoint = |name: &str| name.contains("endpoint") || name.ends_with("base_url");
    let allow_http = options.iter().any(|(name, value)| is_endpoint(name) && value.starts_with("http://"));
    let connector = Connector::new(ca_file.as_deref(), allow_http)?;
    let built = match scheme {
        "s3" => {
            let initial =
                AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(no_retries()).with_allow_http(allow_http);
            let configured =
                apply_options::<AmazonS3ConfigKey, _>(options, initial, |builder, key, value| builder.with_config(key, value))?;
            configured.with_http_connector(connector).build().map(|store| Arc::new(store) as Arc<dyn ObjectStore>)
        }
        "gs" => {
            let initial = GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket).with_retry(no_retries());
            let configured =
                apply_options::<GoogleConfigKey, _>(options, initial, |builder, key, value| builder.with_config(key, value))?;
            configured.with_http_connector(connector).build().map(|store| Arc::new(store) as Arc<dyn ObjectStore>)
        }
        "az" => {
            let initial = MicrosoftAzureBuilder::from_env()
                .with_container_name(bucket)
                .with_retry(no_retries())
                .with_allow_http(allow_http);
            let configured =
                apply_options::<AzureConfigKey, _>(options, initial, |builder, key, value| builder.with_config(key, value))?;
            configured.with_http_connector(connector).build().map(|store| Arc::new(store) as Arc<dyn ObjectStore>)
        }
        _ => return Err(invalid(format!("'{scheme}://' is not a supported repository type: {URL_HINT}"))),
    };
    Ok((built.map_err(|error| invalid(format!("{error}: see backup.options_file")))?, path))
}

fn apply_options<K: FromStr, B>(options: Options, initial: B, set: impl Fn(B, K, String) -> B) -> Result<B, Error> {
    options.into_iter().try_fold(initial, |builder, (name, value)| match name.parse() {
        Ok(key) => Ok(set(builder, key, value)),
        Err(_) => Err(Error::Invalid(
            Reason::ConfigInvalid.tag(format!("backup.options_file: this repository type has no option '{name}'")),
        )),
    })
}

/// Disables the library's retries. Regent retries itself, because it can handle a lost reply.
fn no_retries() -> RetryConfig {
    RetryConfig { backoff: BackoffConfig::default(), max_retries: 0, retry_timeout: Duration::from_secs(60) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_error(url: &str, options: &[(&str, &str)]) -> String {
        let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        build(url, options).expect_err("refused").to_string()
    }

    #[test]
    fn misspelt_url_or_option_is_reported_before_any_request() {
        assert!(build_error("s4://shop/x", &[]).contains("'s4://' is not a supported repository type"));
        assert!(build_error("shop/x", &[]).contains("is not a URL"));
        assert!(build_error("s3:///x", &[]).contains("names no bucket"));
        assert!(build_error("file://backups", &[]).contains("absolute path"));
        assert!(build_error("file:///no/such/place", &[]).contains("create or mount it"));
        let keys = [("aws_access_key_id", "a"), ("aws_secret_acess_key", "b")];
        assert!(build_error("s3://shop/x", &keys).contains("'aws_secret_acess_key'"));
    }

    #[test]
    fn options_file_is_read_unless_world_readable() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("s3");
        std::fs::write(&file, "# keys\naws_access_key_id = a=b\nAWS_SECRET_ACCESS_KEY = \"c\"\n").expect("written");
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o644)).expect("set the mode");
        assert!(read(&file).expect_err("refused").to_string().contains("chmod 600"));
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).expect("set the mode");
        let options = read(&file).expect("read");
        assert_eq!((options["aws_access_key_id"].as_str(), options["aws_secret_access_key"].as_str()), ("a=b", "c"));
        assert_eq!(read(dir.path()).expect("read options from a directory path").len(), 1);
    }
}
