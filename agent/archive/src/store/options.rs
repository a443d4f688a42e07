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
use super::http::{APPLIED, Connector};
use crate::error::Error;

/// Certificates that are trusted besides the system's; the only option that is ours.
const CA_FILE: &str = "ca_file";
/// What can be a store.
const KINDS: &str = "use s3://bucket/path, gs://bucket/path, az://container/path, or file:///directory";

pub(super) type Options = BTreeMap<String, String>;

/// The text of a file that others must not read.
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

/// Lines `name = value`; or a folder, as Kubernetes mounts a Secret, with a file for each.
pub(super) fn read(path: &FilePath) -> Result<Options, Error> {
    if path.is_dir() {
        return read_folder(path);
    }
    let text = read_secret(path)?;
    let lines = text.lines().enumerate().map(|(number, line)| (number + 1, line.trim()));
    let options = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(number, line)| {
        let (name, value) = line.split_once('=').ok_or_else(|| {
            Error::Invalid(Reason::ConfigInvalid.tag(format!("{}: line {number} is not `name = value`", path.display())))
        })?;
        let value = value.trim();
        let bare = value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value);
        Ok((name.trim().to_ascii_lowercase(), bare.to_owned()))
    });
    options.collect()
}

fn read_folder(path: &FilePath) -> Result<Options, Error> {
    let failed = || Error::local("read", path);
    let mut options = Options::new();
    for entry in std::fs::read_dir(path).map_err(failed())? {
        let file = entry.map_err(failed())?.path();
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_ascii_lowercase();
        // `url` says where, not how; names with a dot belong to the mount.
        if name == "ca.crt" {
            options.insert(CA_FILE.to_owned(), file.display().to_string());
        } else if !name.starts_with('.') && name != "url" && file.is_file() {
            let value = std::fs::read_to_string(&file).map_err(Error::local("read", &file))?;
            options.insert(name, value.trim().to_owned());
        }
    }
    if options.is_empty() {
        let why = "it contains no options: check that the Secret exists and has keys such as aws_access_key_id";
        return Err(Error::Invalid(Reason::ConfigInvalid.tag(format!("{}: {why}", path.display()))));
    }
    Ok(options)
}

/// The options with SHA-256 checksums on uploads; `None` if the store is not S3, or the user chose a checksum.
pub(super) fn with_checksums(url: &str, options: &Options) -> Option<Options> {
    let is_chosen = options.keys().any(|name| matches!(name.parse(), Ok(AmazonS3ConfigKey::Checksum)));
    let checksum = ("aws_checksum_algorithm".to_owned(), "sha256".to_owned());
    (url.starts_with("s3://") && !is_chosen).then(|| options.clone().into_iter().chain([checksum]).collect())
}

/// Client options that have no effect. Released versions accepted them, so they are not an error.
pub(super) fn ignored(options: &Options) -> impl Iterator<Item = &String> {
    options.keys().filter(|name| {
        let name = ["aws_", "azure_", "google_"].iter().find_map(|cloud| name.strip_prefix(cloud)).unwrap_or(name);
        name.parse::<ClientConfigKey>().is_ok_and(|key| !APPLIED.contains(&key))
    })
}

/// The store of a URL, and the path in it.
pub(super) fn build(url: &str, mut options: Options) -> Result<(Arc<dyn ObjectStore>, Path), Error> {
    let wrong = |why: String| Error::Invalid(Reason::ConfigInvalid.tag(format!("backup.store: {why}")));
    let (scheme, rest) = url.split_once("://").ok_or_else(|| wrong(format!("'{url}' is not a URL: {KINDS}")))?;
    if scheme == "file" {
        let directory = super::local_path(url).filter(|path| path.is_absolute());
        let directory = directory.ok_or_else(|| wrong(format!("'{url}' needs an absolute path: file:///directory")))?;
        if let Some(name) = options.keys().next() {
            return Err(wrong(format!("a file:// repository takes no options, but '{name}' is set")));
        }
        if !directory.is_dir() {
            return Err(Error::Invalid(
                Reason::RepositoryUnreachable
                    .tag(format!("backup.store: there is no directory {0}: create or mount it first", directory.display())),
            ));
        }
        let store = Directory::open(directory).map_err(|error| wrong(error.to_string()))?;
        return Ok((Arc::new(store), Path::default()));
    }
    let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() {
        return Err(wrong(format!("'{url}' names no bucket: {KINDS}")));
    }
    let path = Path::parse(path).map_err(|error| wrong(error.to_string()))?;
    let own = options.remove(CA_FILE).map(PathBuf::from);
    let is_endpoint = |name: &str| name.contains("endpoint") || name.ends_with("base_url");
    let plain = options.iter().any(|(name, value)| is_endpoint(name) && value.starts_with("http://"));
    let connector = Connector::new(own.as_deref(), plain)?;
    let built = match scheme {
        "s3" => {
            let begun = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retries()).with_allow_http(plain);
            let set = each::<AmazonS3ConfigKey, _>(options, begun, |builder, key, value| builder.with_config(key, value))?;
            set.with_http_connector(connector).build().map(|store| Arc::new(store) as Arc<dyn ObjectStore>)
        }
        "gs" => {
            let begun = GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket).with_retry(retries());
            let set = each::<GoogleConfigKey, _>(options, begun, |builder, key, value| builder.with_config(key, value))?;
            set.with_http_connector(connector).build().map(|store| Arc::new(store) as Arc<dyn ObjectStore>)
        }
        "az" => {
            let begun =
                MicrosoftAzureBuilder::from_env().with_container_name(bucket).with_retry(retries()).with_allow_http(plain);
            let set = each::<AzureConfigKey, _>(options, begun, |builder, key, value| builder.with_config(key, value))?;
            set.with_http_connector(connector).build().map(|store| Arc::new(store) as Arc<dyn ObjectStore>)
        }
        _ => return Err(wrong(format!("'{scheme}://' is not a supported repository type: {KINDS}"))),
    };
    Ok((built.map_err(|error| wrong(format!("{error}: see backup.options_file")))?, path))
}

fn each<K: FromStr, B>(options: Options, begun: B, set: impl Fn(B, K, String) -> B) -> Result<B, Error> {
    options.into_iter().try_fold(begun, |builder, (name, value)| match name.parse() {
        Ok(key) => Ok(set(builder, key, value)),
        Err(_) => Err(Error::Invalid(
            Reason::ConfigInvalid.tag(format!("backup.options_file: this repository type has no option '{name}'")),
        )),
    })
}

/// The store is asked again by us, who know what a lost answer means.
fn retries() -> RetryConfig {
    RetryConfig { backoff: BackoffConfig::default(), max_retries: 0, retry_timeout: Duration::from_secs(60) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(url: &str, options: &[(&str, &str)]) -> String {
        let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        build(url, options).expect_err("refused").to_string()
    }

    #[test]
    fn a_misspelt_store_or_option_is_named_before_anything_is_asked_of_it() {
        assert!(refusal("s4://shop/x", &[]).contains("'s4://' is not a supported repository type"));
        assert!(refusal("shop/x", &[]).contains("is not a URL"));
        assert!(refusal("s3:///x", &[]).contains("names no bucket"));
        assert!(refusal("file://backups", &[]).contains("absolute path"));
        assert!(refusal("file:///no/such/place", &[]).contains("create or mount it"));
        let keys = [("aws_access_key_id", "a"), ("aws_secret_acess_key", "b")];
        assert!(refusal("s3://shop/x", &keys).contains("'aws_secret_acess_key'"));
    }

    #[test]
    fn options_that_others_can_read_are_refused_and_good_ones_are_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("s3");
        std::fs::write(&file, "# keys\naws_access_key_id = a=b\nAWS_SECRET_ACCESS_KEY = \"c\"\n").expect("written");
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o644)).expect("a mode");
        assert!(read(&file).expect_err("refused").to_string().contains("chmod 600"));
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).expect("a mode");
        let options = read(&file).expect("read");
        assert_eq!((options["aws_access_key_id"].as_str(), options["aws_secret_access_key"].as_str()), ("a=b", "c"));
        assert_eq!(read(dir.path()).expect("a folder").len(), 1);
    }
}
