//! Backup annotations: repository, schedule, retention, and the backup to bootstrap from.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodSpec;
use regent_journal::disposal::{check_deadline, parse_deadline};
use serde_json::{Value, json};

use super::backup_tuning;
use super::refusal::Refusal;

/// What the annotations say.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Backups {
    /// Where log and copies of this cluster go.
    pub(crate) kept: Option<BackupPolicy>,
    /// What the cluster is founded upon.
    pub(crate) origin: Option<Origin>,
}

/// A store, and how it is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BackupRepository {
    pub(crate) url: String,
    /// Secret with the store's options.
    pub(crate) secret: Option<String>,
    /// Secret with the key by which everything is encrypted.
    pub(crate) key: Option<String>,
}

/// The backups that are made.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BackupPolicy {
    pub(crate) place: BackupRepository,
    /// As the settings file has them: `interval_s`, `at`, `keep`.
    pub(crate) plan: Value,
    /// The most that the archive's container may take.
    pub(crate) memory: Option<String>,
    pub(crate) cpu: Option<String>,
}

/// A backup of another cluster, or of an earlier life of this one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) place: BackupRepository,
    pub(crate) cluster: String,
    /// The instant, as `regent restore` is told it.
    pub(crate) wish: Vec<String>,
    /// The identity of the snapshot that has given the first member's volume. The log goes on from there, if there is a store.
    pub(crate) snapshot: Option<String>,
}

const STORE: &str = "regent.dev/backup-store";
const SECRET: &str = "regent.dev/backup-secret";
const KEY: &str = "regent.dev/backup-key-secret";
const INTERVAL: &str = "regent.dev/backup-interval";
const AT: &str = "regent.dev/backup-at";
const DRILL_AT: &str = "regent.dev/backup-drill-at";
const SCRUB_AT: &str = "regent.dev/backup-scrub-at";
const DUMP_AT: &str = "regent.dev/backup-dump-at";
const KEEP: &str = "regent.dev/backup-keep";
const DISPOSE_AFTER: &str = "regent.dev/backup-dispose-after";
pub(super) const MEMORY: &str = "regent.dev/backup-memory";
const FROM: &str = "regent.dev/from";
const FROM_SECRET: &str = "regent.dev/from-secret";
const FROM_KEY: &str = "regent.dev/from-key-secret";

/// All of them.
pub(crate) const NAMES: [&str; 14] =
    [STORE, SECRET, KEY, INTERVAL, AT, DRILL_AT, SCRUB_AT, DUMP_AT, KEEP, DISPOSE_AFTER, MEMORY, FROM, FROM_SECRET, FROM_KEY];

/// Before the identity of a snapshot, in [`FROM`]. Behind a `+` may stand the folder of a cluster, whose log is added.
pub(crate) const SNAPSHOT: &str = "snapshot:";

/// A volume of the user's, for a store that is a directory.
pub(crate) const VOLUME: &str = "regent-backup";
/// Takes its place during the bootstrap, if the source is on another volume.
pub(crate) const FROM_VOLUME: &str = "regent-from";
/// Where it is mounted.
pub(crate) const DIRECTORY: &str = "/backups";

/// A volume of the user's, where copies lie while they are made.
pub(crate) const SCRATCH: &str = "regent-scratch";
/// Where it is mounted.
pub(crate) const SCRATCH_FOLDER: &str = "/scratch";

const KINDS: &str =
    "use s3://bucket/path, gs://bucket/path, az://container/path, or file:///backups for a volume named regent-backup";

/// Reads them. The store itself is not asked: that is for the pod, which has the keys.
pub(crate) fn read(all: &BTreeMap<String, String>) -> Result<Backups, Refusal> {
    let kept = match all.get(STORE) {
        Some(url) => Some(backup_tuning::read(all, kept(all, url)?)?),
        None => {
            if let Some(name) = [SECRET, KEY, INTERVAL, AT, DRILL_AT, SCRUB_AT, DUMP_AT, KEEP, DISPOSE_AFTER, MEMORY]
                .into_iter()
                .chain(backup_tuning::NAMES)
                .find(|name| all.contains_key(*name))
            {
                return Err(bad(name, &all[name], format!("backups need the annotation {STORE}: {KINDS}")));
            }
            None
        }
    };
    let origin = match all.get(FROM) {
        Some(text) => Some(volume(all, text, kept.as_ref())?),
        None => {
            if let Some(name) = [FROM_SECRET, FROM_KEY].into_iter().find(|name| all.contains_key(*name)) {
                return Err(bad(name, &all[name], format!("without {FROM} nothing is restored")));
            }
            None
        }
    };
    Ok(Backups { kept, origin })
}

/// `snapshot:ID`, `snapshot:ID+` and what is in a store, or that alone.
fn volume(all: &BTreeMap<String, String>, text: &str, kept: Option<&BackupPolicy>) -> Result<Origin, Refusal> {
    let Some(snapshot) = text.strip_prefix(SNAPSHOT) else { return origin(all, text, kept) };
    let (id, log) = snapshot.split_once('+').map_or((snapshot, None), |(id, log)| (id, Some(log)));
    if id.is_empty() || !id.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
        return Err(bad(FROM, text, "use snapshot: followed by the ID of a snapshot Backup"));
    }
    let log = log.map(|log| origin(all, log, kept)).transpose()?;
    Ok(Origin { snapshot: Some(id.to_owned()), ..log.unwrap_or_default() })
}

pub(super) fn bad(name: &'static str, value: &str, wanted: impl Into<String>) -> Refusal {
    Refusal::BadAnnotation { name, value: value.to_owned(), wanted: wanted.into() }
}

fn kept(all: &BTreeMap<String, String>, url: &str) -> Result<BackupPolicy, Refusal> {
    check_url(STORE, url, url)?;
    let mut plan = json!({});
    if let Some(text) = all.get(INTERVAL) {
        let seconds = text.parse::<u64>().ok().filter(|seconds| (1..=3600).contains(seconds));
        plan["interval_s"] = json!(seconds.ok_or_else(|| bad(INTERVAL, text, "give seconds, from 1 to 3600"))?);
    }
    if let Some(text) = all.get(AT) {
        check_time(AT, text)?;
        plan["at"] = json!(text);
    }
    for (name, key) in [(DRILL_AT, "drill_at"), (SCRUB_AT, "scrub_at"), (DUMP_AT, "dump_at")] {
        let Some(text) = all.get(name) else { continue };
        if text != "off" {
            check_time(name, text)?;
        }
        plan[key] = json!(text);
    }
    if let Some(text) = all.get(KEEP) {
        plan["keep"] = keep(text)?;
    }
    if let Some(text) = all.get(DISPOSE_AFTER) {
        let days = deadline(text, all.get(KEEP).map(String::as_str)).map_err(|why| bad(DISPOSE_AFTER, text, why))?;
        plan["dispose_after_days"] = json!(days);
    }
    let memory = all.get(MEMORY).map(|text| {
        let number = text.strip_suffix("Mi").or_else(|| text.strip_suffix("Gi")).and_then(|number| number.parse::<u32>().ok());
        number.filter(|number| *number > 0).map(|_| text.clone()).ok_or_else(|| bad(MEMORY, text, "use a size such as 1Gi"))
    });
    Ok(BackupPolicy {
        place: BackupRepository { url: url.to_owned(), secret: secret(all, SECRET)?, key: secret(all, KEY)? },
        plan,
        memory: memory.transpose()?,
        cpu: None,
    })
}

/// `s3://bucket/path/NAMESPACE/CLUSTER?at=…`: the folder that a cluster has in its store, and an instant.
fn origin(all: &BTreeMap<String, String>, text: &str, kept: Option<&BackupPolicy>) -> Result<Origin, Refusal> {
    let wanted = "specify the backup repository, the cluster's name in it and optionally a point in time (default: latest): \
        s3://bucket/path/NAMESPACE/shop?at=2026-11-21T10:00:00Z";
    let (folder, query) = text.split_once('?').unwrap_or((text, ""));
    let parts =
        folder.trim_end_matches('/').rsplit_once('/').filter(|(store, cluster)| !store.ends_with('/') && !cluster.is_empty());
    let (url, cluster) = parts.ok_or_else(|| bad(FROM, text, wanted))?;
    check_url(FROM, text, url)?;
    let (mut wish, mut which) = (Vec::new(), None);
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        match pair.split_once('=') {
            Some(("founding", id)) if !id.is_empty() && which.is_none() => which = Some(format!("--founding={id}")),
            Some(("at", at)) if wish.is_empty() && at.parse::<jiff::Timestamp>().is_ok() => {
                wish = vec!["--at".to_owned(), at.to_owned()];
            }
            Some(("at", _)) if wish.is_empty() => {
                let example = "`at` is not a valid time: use the form 2026-11-21T10:00:00Z, always with the time zone";
                return Err(bad(FROM, text, example));
            }
            Some(("before", transaction)) if wish.is_empty() && !transaction.is_empty() => {
                wish = vec![format!("--before={transaction}")];
            }
            _ => return Err(bad(FROM, text, wanted)),
        }
    }
    if wish.is_empty() {
        wish.push("--latest".to_owned());
    }
    let wish = which.into_iter().chain(wish).collect();
    // The cluster's own keys open an earlier life of its own, too.
    let own = kept.map(|kept| &kept.place);
    let place = BackupRepository {
        url: url.to_owned(),
        secret: secret(all, FROM_SECRET)?.or_else(|| own?.secret.clone()),
        key: secret(all, FROM_KEY)?.or_else(|| own?.key.clone()),
    };
    Ok(Origin { place, cluster: cluster.to_owned(), wish, snapshot: None })
}

fn check_url(name: &'static str, text: &str, url: &str) -> Result<(), Refusal> {
    let good = match url.split_once("://") {
        Some(("s3" | "gs" | "az", rest)) => !rest.is_empty() && !rest.starts_with('/'),
        Some(("file", path)) => {
            let below = path.strip_prefix(DIRECTORY).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
            below && !path.split('/').any(|part| part == "..")
        }
        _ => false,
    };
    if good { Ok(()) } else { Err(bad(name, text, KINDS)) }
}

/// Roughly: names of time zones are for the pod to know.
fn check_time(name: &'static str, text: &str) -> Result<(), Refusal> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let time = words.first().and_then(|word| word.split_once(':')).and_then(|(hour, minute)| {
        let (hour, minute) = (hour.parse::<u8>().ok()?, minute.parse::<u8>().ok()?);
        (hour < 24 && minute < 60).then_some(())
    });
    let good = if time.is_some() { words.len() <= 2 } else { matches!(words.len(), 5 | 6) };
    if good {
        Ok(())
    } else {
        Err(bad(name, text, "use a time such as \"02:30 Europe/Berlin\", or a cron expression: \"30 2 * * 1-5\""))
    }
}

/// `7d 4w 12m`: days, weeks, months.
fn keep(text: &str) -> Result<Value, Refusal> {
    let mut keep = json!({});
    for word in text.split_whitespace() {
        let unit = [("d", "days"), ("w", "weeks"), ("m", "months")].into_iter().find(|(letter, _)| word.ends_with(letter));
        let number = unit.and_then(|(letter, name)| Some((name, word.strip_suffix(letter)?.parse::<u32>().ok()?)));
        match number.filter(|(name, number)| (*name, *number) != ("days", 0)) {
            Some((name, number)) => keep[name] = json!(number),
            None => return Err(bad(KEEP, text, "specify days, weeks and months, for example \"7d 4w 12m\"; at least one day")),
        }
    }
    Ok(keep)
}

/// The days of a disposal deadline, if the retention fits within it.
pub(crate) fn deadline(text: &str, retention: Option<&str>) -> Result<u32, String> {
    let (days, given) = (parse_deadline(text)?, keep(retention.unwrap_or_default()).map_err(|refusal| refusal.to_string())?);
    let defaults = [("days", 7), ("weeks", 4), ("months", 12)];
    check_deadline(days, defaults.map(|(unit, default)| given[unit].as_u64().unwrap_or(default))).map(|()| days)
}

/// Name of a Secret.
pub(crate) fn secret(all: &BTreeMap<String, String>, name: &'static str) -> Result<Option<String>, Refusal> {
    let Some(text) = all.get(name) else { return Ok(None) };
    let good = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '.');
    let fits = !text.is_empty() && text.len() <= 253 && text.chars().all(good) && !text.starts_with(['-', '.']);
    if fits { Ok(Some(text.clone())) } else { Err(bad(name, text, "give the name of a Secret in the pod's namespace")) }
}

// === impl Backups ===

impl Backups {
    /// A store that is a directory must be the same one in all pods.
    pub(crate) fn check_volume(&self, spec: &PodSpec, claims: &[String]) -> Result<(), Refusal> {
        let has_source = spec.volumes.iter().flatten().any(|volume| volume.name == FROM_VOLUME);
        let origin = self.origin.as_ref().filter(|_| !has_source);
        let places = [(STORE, self.kept.as_ref().map(|kept| &kept.place)), (FROM, origin.map(|origin| &origin.place))];
        let directory = places.into_iter().find_map(|(name, place)| Some((name, place.filter(|place| place.is_directory())?)));
        let Some((name, place)) = directory else { return Ok(()) };
        let is_there = spec.volumes.iter().flatten().any(|volume| volume.name == VOLUME);
        let is_own = claims.iter().any(|claim| claim == VOLUME);
        if is_there && !is_own {
            return Ok(());
        }
        let wanted = format!(
            "all pods must share a backup directory: add a shared volume named {VOLUME} to the pod template (NFS, or a claim \
             with ReadWriteMany; no volumeClaimTemplate)"
        );
        Err(bad(name, &place.url, wanted))
    }
}

// === impl BackupRepository ===

impl BackupRepository {
    pub(crate) fn is_directory(&self) -> bool {
        self.url.starts_with("file://")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(all: &[(&str, &str)]) -> Result<Backups, Refusal> {
        read(&all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn what_people_say_becomes_what_the_settings_file_would_have() {
        let all = [(STORE, "s3://b/p"), (SECRET, "keys"), (INTERVAL, "10"), (AT, "02:30 Europe/Berlin"), (KEEP, "14d 0w")];
        let kept = said(&all).unwrap().kept.unwrap();
        assert_eq!(kept.plan, json!({ "interval_s": 10, "at": "02:30 Europe/Berlin", "keep": { "days": 14, "weeks": 0 } }));
        assert_eq!((kept.place.secret.as_deref(), kept.place.key), (Some("keys"), None));
    }

    #[test]
    fn a_backup_is_named_by_its_folder_in_the_store_and_an_instant() {
        let origin = |text: &str| said(&[(FROM, text)]).unwrap().origin.unwrap();
        let latest = origin("s3://b/shop/");
        assert_eq!(
            (latest.place.url.as_str(), latest.cluster.as_str(), latest.wish),
            ("s3://b", "shop", vec!["--latest".to_owned()])
        );
        assert_eq!(origin("file:///backups/prod/shop?at=2026-11-21 11:00:00+01").wish, ["--at", "2026-11-21 11:00:00+01"]);
        assert_eq!(origin("gs://b/p/shop?before=0/1A2B").wish, ["--before=0/1A2B"]);
        assert_eq!(origin("s3://b/shop?founding=4f0c-1").wish, ["--founding=4f0c-1", "--latest"]);
        assert_eq!(origin("s3://b/shop?before=7&founding=4f0c").wish, ["--founding=4f0c", "--before=7"]);
        let own = said(&[(STORE, "s3://b"), (SECRET, "keys"), (FROM, "s3://b/shop")]).unwrap().origin.unwrap();
        assert_eq!(own.place.secret.as_deref(), Some("keys"));
    }

    #[test]
    fn what_is_misspelt_is_refused_with_an_example() {
        for all in [
            &[(STORE, "s4://b")][..],
            &[(STORE, "file://backups")],
            &[(STORE, "file:///srv")],
            &[(SECRET, "keys")],
            &[(STORE, "s3://b"), (SECRET, "My Keys")],
            &[(STORE, "s3://b"), (INTERVAL, "0")],
            &[(STORE, "s3://b"), (AT, "2 o'clock")],
            &[(STORE, "s3://b"), (KEEP, "a week")],
            &[(STORE, "s3://b"), (KEEP, "0d")],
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
            let refused = said(all).unwrap_err().to_string();
            let helps = ["use ", "specify", "give", "without"].iter().any(|word| refused.contains(word));
            assert!(refused.contains(all.last().unwrap().0) && helps, "{refused}");
        }
    }
}
