//! Backup annotations: repository, schedule, retention, and the backup to bootstrap from.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodSpec;
use regent_journal::disposal::{check_deadline, parse_deadline};
use serde_json::{Value, json};

use super::backup_tuning;
use super::refusal::Refusal;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Backups {
    /// Where and when this cluster is backed up.
    pub(crate) policy: Option<BackupPolicy>,
    /// The backup to bootstrap the cluster from.
    pub(crate) origin: Option<Origin>,
    /// The cluster is a `Database`, whose controller keeps `ifBackupsExist` in the Secret `<cluster>-bootstrap`.
    pub(crate) has_choice: bool,
}

/// A backup repository and its credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BackupRepository {
    pub(crate) url: String,
    /// The Secret with the repository's options.
    pub(crate) secret: Option<String>,
    /// The Secret with the encryption key.
    pub(crate) key_secret: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BackupPolicy {
    pub(crate) repo: BackupRepository,
    /// The backup settings, with the keys of the configuration file, such as `interval_s`, `at` and `keep`.
    pub(crate) settings: Value,
    /// The memory limit of the archive container.
    pub(crate) memory: Option<String>,
    pub(crate) cpu: Option<String>,
}

/// The backup to bootstrap from: of another cluster, or of an earlier cluster with this name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) repo: BackupRepository,
    pub(crate) cluster: String,
    /// The recovery target, as arguments of `regent restore`.
    pub(crate) target: Vec<String>,
    /// The ID of the snapshot that the first member's volume was created from. With a repository, its WAL or binlog is replayed.
    pub(crate) snapshot: Option<String>,
}

const STORE: &str = "regent.dev/backup-store";
const SECRET: &str = "regent.dev/backup-secret";
const KEY: &str = "regent.dev/backup-key-secret";
const INTERVAL: &str = "regent.dev/backup-interval";
const SCHEDULE: &str = "regent.dev/backup-at";
const DRILL_AT: &str = "regent.dev/backup-drill-at";
const SCRUB_AT: &str = "regent.dev/backup-scrub-at";
const DUMP_AT: &str = "regent.dev/backup-dump-at";
const RETENTION: &str = "regent.dev/backup-keep";
const DISPOSE_AFTER: &str = "regent.dev/backup-dispose-after";
pub(super) const MEMORY: &str = "regent.dev/backup-memory";
const FROM: &str = "regent.dev/from";
const FROM_SECRET: &str = "regent.dev/from-secret";
const FROM_KEY: &str = "regent.dev/from-key-secret";

pub(crate) const BOOTSTRAP_CHOICE: &str = "regent.dev/bootstrap-choice";
/// The key of the choice in the Secret `<cluster>-bootstrap`.
pub(crate) const CHOICE_KEY: &str = "choice";
pub(crate) const ANNOTATIONS: [&str; 15] = [
    BOOTSTRAP_CHOICE,
    STORE,
    SECRET,
    KEY,
    INTERVAL,
    SCHEDULE,
    DRILL_AT,
    SCRUB_AT,
    DUMP_AT,
    RETENTION,
    DISPOSE_AFTER,
    MEMORY,
    FROM,
    FROM_SECRET,
    FROM_KEY,
];

/// The prefix of a snapshot ID in [`FROM`]. A `+` and a cluster's repository path may follow, to replay its WAL or binlog.
pub(crate) const SNAPSHOT_PREFIX: &str = "snapshot:";

/// The user-provided volume of a `file://` repository.
pub(crate) const VOLUME: &str = "regent-backup";
/// Replaces [`VOLUME`] during the bootstrap, if the source is on another volume.
pub(crate) const FROM_VOLUME: &str = "regent-from";
/// The mount path of either volume.
pub(crate) const MOUNT_PATH: &str = "/backups";

/// An optional user-provided volume for base backups in progress.
pub(crate) const SCRATCH_VOLUME: &str = "regent-scratch";
pub(crate) const SCRATCH_DIR: &str = "/scratch";

const URL_HINT: &str =
    "use s3://bucket/path, gs://bucket/path, az://container/path, or file:///backups for a volume named regent-backup";

/// Parses the backup annotations. It does not contact the repository, because only the pod has the credentials.
pub(crate) fn parse(all: &BTreeMap<String, String>) -> Result<Backups, Refusal> {
    let policy = match all.get(STORE) {
        Some(url) => Some(backup_tuning::parse(all, parse_policy(all, url)?)?),
        None => {
            if let Some(name) = [SECRET, KEY, INTERVAL, SCHEDULE, DRILL_AT, SCRUB_AT, DUMP_AT, RETENTION, DISPOSE_AFTER, MEMORY]
                .into_iter()
                .chain(backup_tuning::ANNOTATIONS)
                .find(|name| all.contains_key(*name))
            {
                return Err(invalid_annotation(name, &all[name], format!("backups need the annotation {STORE}: {URL_HINT}")));
            }
            None
        }
    };
    let origin = match all.get(FROM) {
        Some(text) => Some(parse_origin(all, text, policy.as_ref())?),
        None => {
            if let Some(name) = [FROM_SECRET, FROM_KEY].into_iter().find(|name| all.contains_key(*name)) {
                return Err(invalid_annotation(name, &all[name], format!("without {FROM} nothing is restored")));
            }
            None
        }
    };
    Ok(Backups { policy, origin, has_choice: all.contains_key(BOOTSTRAP_CHOICE) })
}

/// Parses `snapshot:ID`, `snapshot:ID+URL` or `URL`.
fn parse_origin(all: &BTreeMap<String, String>, text: &str, policy: Option<&BackupPolicy>) -> Result<Origin, Refusal> {
    let Some(snapshot) = text.strip_prefix(SNAPSHOT_PREFIX) else { return parse_origin_url(all, text, policy) };
    let (id, archive) = snapshot.split_once('+').map_or((snapshot, None), |(id, archive)| (id, Some(archive)));
    if id.is_empty() || !id.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
        return Err(invalid_annotation(FROM, text, "use snapshot: followed by the ID of a snapshot Backup"));
    }
    let archive = archive.map(|archive| parse_origin_url(all, archive, policy)).transpose()?;
    Ok(Origin { snapshot: Some(id.to_owned()), ..archive.unwrap_or_default() })
}

pub(super) fn invalid_annotation(name: &'static str, value: &str, hint: impl Into<String>) -> Refusal {
    Refusal::BadAnnotation { name, value: value.to_owned(), wanted: hint.into() }
}

fn parse_policy(all: &BTreeMap<String, String>, url: &str) -> Result<BackupPolicy, Refusal> {
    check_url(STORE, url, url)?;
    let mut plan = json!({});
    if let Some(text) = all.get(INTERVAL) {
        let seconds = text.parse::<u64>().ok().filter(|seconds| (1..=3600).contains(seconds));
        plan["interval_s"] = json!(seconds.ok_or_else(|| invalid_annotation(INTERVAL, text, "give seconds, from 1 to 3600"))?);
    }
    if let Some(text) = all.get(SCHEDULE) {
        check_schedule(SCHEDULE, text)?;
        plan["at"] = json!(text);
    }
    for (name, key) in [(DRILL_AT, "drill_at"), (SCRUB_AT, "scrub_at"), (DUMP_AT, "dump_at")] {
        let Some(text) = all.get(name) else { continue };
        if text != "off" {
            check_schedule(name, text)?;
        }
        plan[key] = json!(text);
    }
    if let Some(text) = all.get(RETENTION) {
        plan["keep"] = parse_retention(text)?;
    }
    if let Some(text) = all.get(DISPOSE_AFTER) {
        let days = parse_max_age(text, all.get(RETENTION).map(String::as_str))
            .map_err(|error| invalid_annotation(DISPOSE_AFTER, text, error))?;
        plan["dispose_after_days"] = json!(days);
    }
    let memory = all.get(MEMORY).map(|text| {
        let number = text.strip_suffix("Mi").or_else(|| text.strip_suffix("Gi")).and_then(|number| number.parse::<u32>().ok());
        number
            .filter(|number| *number > 0)
            .map(|_| text.clone())
            .ok_or_else(|| invalid_annotation(MEMORY, text, "use a size such as 1Gi"))
    });
    Ok(BackupPolicy {
        repo: BackupRepository { url: url.to_owned(), secret: secret_name(all, SECRET)?, key_secret: secret_name(all, KEY)? },
        settings: plan,
        memory: memory.transpose()?,
        cpu: None,
    })
}

/// Parses `s3://bucket/path/NAMESPACE/CLUSTER?at=…`: a cluster's path in its repository, and a recovery target.
fn parse_origin_url(all: &BTreeMap<String, String>, text: &str, policy: Option<&BackupPolicy>) -> Result<Origin, Refusal> {
    let hint = "specify the backup repository, the cluster's name in it and optionally a point in time (default: latest): \
        s3://bucket/path/NAMESPACE/shop?at=2026-11-21T10:00:00Z";
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    let parts = path.trim_end_matches('/').rsplit_once('/').filter(|(url, cluster)| !url.ends_with('/') && !cluster.is_empty());
    let (url, cluster) = parts.ok_or_else(|| invalid_annotation(FROM, text, hint))?;
    check_url(FROM, text, url)?;
    let (mut target, mut history, mut skips) = (Vec::new(), None, Vec::new());
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        match pair.split_once('=') {
            Some(("founding", id)) if !id.is_empty() && history.is_none() => history = Some(format!("--founding={id}")),
            Some(("skip", transaction)) if !transaction.is_empty() => skips.push(format!("--skip-transaction={transaction}")),
            Some(("at", at)) if target.is_empty() && at.parse::<jiff::Timestamp>().is_ok() => {
                target = vec!["--at".to_owned(), at.to_owned()];
            }
            Some(("at", _)) if target.is_empty() => {
                let example = "`at` is not a valid time: use the form 2026-11-21T10:00:00Z, always with the time zone";
                return Err(invalid_annotation(FROM, text, example));
            }
            Some(("before", transaction)) if target.is_empty() && !transaction.is_empty() => {
                target = vec![format!("--before={transaction}")];
            }
            _ => return Err(invalid_annotation(FROM, text, hint)),
        }
    }
    if target.is_empty() {
        target.push("--latest".to_owned());
    }
    let target = history.into_iter().chain(target).chain(skips).collect();
    // Default to this cluster's own backup credentials, which also fit the backups of an earlier cluster with this name.
    let own = policy.map(|policy| &policy.repo);
    let repo = BackupRepository {
        url: url.to_owned(),
        secret: secret_name(all, FROM_SECRET)?.or_else(|| own?.secret.clone()),
        key_secret: secret_name(all, FROM_KEY)?.or_else(|| own?.key_secret.clone()),
    };
    Ok(Origin { repo, cluster: cluster.to_owned(), target, snapshot: None })
}

fn check_url(name: &'static str, text: &str, url: &str) -> Result<(), Refusal> {
    let valid = match url.split_once("://") {
        Some(("s3" | "gs" | "az", rest)) => !rest.is_empty() && !rest.starts_with('/'),
        Some(("file", path)) => {
            let below = path.strip_prefix(MOUNT_PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
            below && !path.split('/').any(|part| part == "..")
        }
        _ => false,
    };
    if valid { Ok(()) } else { Err(invalid_annotation(name, text, URL_HINT)) }
}

/// Checks the syntax roughly. Only the pod can validate the time zone.
fn check_schedule(name: &'static str, text: &str) -> Result<(), Refusal> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let time = words.first().and_then(|word| word.split_once(':')).and_then(|(hour, minute)| {
        let (hour, minute) = (hour.parse::<u8>().ok()?, minute.parse::<u8>().ok()?);
        (hour < 24 && minute < 60).then_some(())
    });
    let valid = if time.is_some() { words.len() <= 2 } else { matches!(words.len(), 5 | 6) };
    if valid {
        Ok(())
    } else {
        Err(invalid_annotation(name, text, "use a time such as \"02:30 Europe/Berlin\", or a cron expression: \"30 2 * * 1-5\""))
    }
}

/// `7d 4w 12m`: days, weeks, months.
fn parse_retention(text: &str) -> Result<Value, Refusal> {
    let mut keep = json!({});
    for word in text.split_whitespace() {
        let unit = [("d", "days"), ("w", "weeks"), ("m", "months")].into_iter().find(|(letter, _)| word.ends_with(letter));
        let number = unit.and_then(|(letter, name)| Some((name, word.strip_suffix(letter)?.parse::<u32>().ok()?)));
        match number.filter(|(name, number)| (*name, *number) != ("days", 0)) {
            Some((name, number)) => keep[name] = json!(number),
            None => {
                return Err(invalid_annotation(
                    RETENTION,
                    text,
                    "specify days, weeks and months, for example \"7d 4w 12m\"; at least one day",
                ));
            }
        }
    }
    Ok(keep)
}

/// Parses the maximum backup age in days. Fails if the retention does not fit within it.
pub(crate) fn parse_max_age(text: &str, retention: Option<&str>) -> Result<u32, String> {
    let (days, keep) =
        (parse_deadline(text)?, parse_retention(retention.unwrap_or_default()).map_err(|refusal| refusal.to_string())?);
    let defaults = [("days", 7), ("weeks", 4), ("months", 12)];
    check_deadline(days, defaults.map(|(unit, default)| keep[unit].as_u64().unwrap_or(default))).map(|()| days)
}

/// Reads an annotation that names a Secret.
pub(crate) fn secret_name(all: &BTreeMap<String, String>, name: &'static str) -> Result<Option<String>, Refusal> {
    let Some(text) = all.get(name) else { return Ok(None) };
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '.');
    let valid = !text.is_empty() && text.len() <= 253 && text.chars().all(is_allowed) && !text.starts_with(['-', '.']);
    if valid {
        Ok(Some(text.clone()))
    } else {
        Err(invalid_annotation(name, text, "give the name of a Secret in the pod's namespace"))
    }
}

impl Backups {
    /// A `file://` repository must be on a volume that all pods share.
    pub(crate) fn check_volume(&self, spec: &PodSpec, claims: &[String]) -> Result<(), Refusal> {
        let has_source = spec.volumes.iter().flatten().any(|volume| volume.name == FROM_VOLUME);
        let origin = self.origin.as_ref().filter(|_| !has_source);
        let repos = [(STORE, self.policy.as_ref().map(|policy| &policy.repo)), (FROM, origin.map(|origin| &origin.repo))];
        let directory = repos.into_iter().find_map(|(name, repo)| Some((name, repo.filter(|repo| repo.is_directory())?)));
        let Some((name, repo)) = directory else { return Ok(()) };
        let has_volume = spec.volumes.iter().flatten().any(|volume| volume.name == VOLUME);
        let is_per_pod = claims.iter().any(|claim| claim == VOLUME);
        if has_volume && !is_per_pod {
            return Ok(());
        }
        let hint = format!(
            "all pods must share a backup directory: add a shared volume named {VOLUME} to the pod template (NFS, or a claim \
             with ReadWriteMany; no volumeClaimTemplate)"
        );
        Err(invalid_annotation(name, &repo.url, hint))
    }
}

impl BackupRepository {
    pub(crate) fn is_directory(&self) -> bool {
        self.url.starts_with("file://")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(all: &[(&str, &str)]) -> Result<Backups, Refusal> {
        parse(&all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn annotations_map_to_configuration_keys() {
        let all =
            [(STORE, "s3://b/p"), (SECRET, "keys"), (INTERVAL, "10"), (SCHEDULE, "02:30 Europe/Berlin"), (RETENTION, "14d 0w")];
        let policy = parsed(&all).unwrap().policy.unwrap();
        assert_eq!(policy.settings, json!({ "interval_s": 10, "at": "02:30 Europe/Berlin", "keep": { "days": 14, "weeks": 0 } }));
        assert_eq!((policy.repo.secret.as_deref(), policy.repo.key_secret), (Some("keys"), None));
    }

    #[test]
    fn restore_source_is_parsed_into_repository_cluster_and_recovery_target() {
        let origin = |text: &str| parsed(&[(FROM, text)]).unwrap().origin.unwrap();
        let latest = origin("s3://b/shop/");
        assert_eq!(
            (latest.repo.url.as_str(), latest.cluster.as_str(), latest.target),
            ("s3://b", "shop", vec!["--latest".to_owned()])
        );
        assert_eq!(origin("file:///backups/prod/shop?at=2026-11-21 11:00:00+01").target, ["--at", "2026-11-21 11:00:00+01"]);
        assert_eq!(origin("gs://b/p/shop?before=0/1A2B").target, ["--before=0/1A2B"]);
        assert_eq!(origin("s3://b/shop?founding=4f0c-1").target, ["--founding=4f0c-1", "--latest"]);
        assert_eq!(origin("s3://b/shop?before=7&founding=4f0c").target, ["--founding=4f0c", "--before=7"]);
        let skips = origin("s3://b/shop?skip=0-1-7&skip=0-1-9").target;
        assert_eq!(skips, ["--latest", "--skip-transaction=0-1-7", "--skip-transaction=0-1-9"]);
        let own = parsed(&[(STORE, "s3://b"), (SECRET, "keys"), (FROM, "s3://b/shop")]).unwrap().origin.unwrap();
        assert_eq!(own.repo.secret.as_deref(), Some("keys"));
    }

    #[test]
    fn invalid_annotation_is_refused_with_a_hint() {
        for all in [
            &[(STORE, "s4://b")][..],
            &[(STORE, "file://backups")],
            &[(STORE, "file:///srv")],
            &[(SECRET, "keys")],
            &[(STORE, "s3://b"), (SECRET, "My Keys")],
            &[(STORE, "s3://b"), (INTERVAL, "0")],
            &[(STORE, "s3://b"), (SCHEDULE, "2 o'clock")],
            &[(STORE, "s3://b"), (RETENTION, "a week")],
            &[(STORE, "s3://b"), (RETENTION, "0d")],
            &[(STORE, "s3://b"), (DISPOSE_AFTER, "90d")],
            &[(STORE, "s3://b"), (DISPOSE_AFTER, "2y")],
            &[(STORE, "s3://b"), (MEMORY, "much")],
            &[(STORE, "s3://b"), ("regent.dev/backup-threads", "65")],
            &[(STORE, "s3://b"), ("regent.dev/backup-method", "fast")],
            &[(STORE, "s3://b"), ("regent.dev/backup-cpu", "many")],
            &[(FROM, "snapshot:")],
            &[(FROM, "snapshot:../a")],
            &[(FROM, "snapshot:a+shop")],
            &[(FROM, "s3://b")],
            &[(FROM, "shop")],
            &[(FROM, "s3://b/shop?at=noon")],
            &[(FROM, "s3://b/shop?when=now")],
            &[(FROM, "s3://b/shop?before=7&before=8")],
            &[(FROM_SECRET, "keys")],
        ] {
            let refused = parsed(all).unwrap_err().to_string();
            let has_hint = ["use ", "specify", "give", "without"].iter().any(|word| refused.contains(word));
            assert!(refused.contains(all.last().unwrap().0) && has_hint, "{refused}");
        }
    }
}
