//! The scrub: reads every object that a restore or an export could need, and compares it with its checksum.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;

use super::base::Checksums;
use super::dumps::{strip_dump_prefix, with_dump_prefix};
use super::envelope::Envelope;
use super::outcomes::Scrub;
use super::{BackupHistory, Outline, Progress, ProgressFn, blocking};
use crate::catalogue::{BaseBackup, PieceId};
use crate::damage::Damage;
use crate::error::Error;
use crate::layout::{BaseId, Piece, name};
use crate::{checksum, object_codec};

/// Objects that are read at once. Each takes up to 32 MiB of memory.
const PARALLEL_CHECKS: usize = 3;
/// A smaller object counts as this size against the rate limit, which therefore limits requests too.
const MIN_REQUEST_BYTES: u64 = 256 << 10;
/// Beyond this many ranges of damaged pieces (archived log chunks), further damage extends the last range.
const MAX_DAMAGED_RANGES: usize = 1000;

/// The result for one object.
enum CheckResult {
    Intact(u64),
    /// The object has no checksum, and the key does not decrypt it.
    Unchecked(u64),
    Damaged(Damage),
}

struct Tally<'a> {
    scrub: Scrub,
    total: u64,
    progress: ProgressFn<'a>,
}

impl Tally<'_> {
    fn add(&mut self, checked: CheckResult) -> Option<Damage> {
        self.scrub.objects += 1;
        self.scrub.unchecked += u64::from(matches!(checked, CheckResult::Unchecked(_)));
        match checked {
            CheckResult::Intact(bytes) | CheckResult::Unchecked(bytes) => self.scrub.bytes += bytes,
            CheckResult::Damaged(damage) => return Some(damage),
        }
        (self.progress)(Progress { done: self.scrub.bytes, total: self.total.max(self.scrub.bytes) });
        None
    }
}

impl BackupHistory {
    /// Checks the base backups, the dumps and the archive, within the rate limit. It needs no key, and writes nothing.
    pub async fn scrub(&self, progress: ProgressFn<'_>) -> Result<Scrub, Error> {
        let (history, dumps) = (self.without_known_damage(), self.dumps().0);
        let (outline, stored_dumps) = (Outline::from_indexes(&history).await?, dumps.bases().await?);
        let sizes = outline.bases().iter().chain(&stored_dumps).map(|base| base.manifest.stored);
        let mut tally = Tally { scrub: Scrub::default(), total: sizes.sum::<u64>() + outline.catalogue.log_bytes(), progress };
        for (history, bases) in [(&history, outline.bases()), (&dumps, &stored_dumps)] {
            for base in bases {
                history.scrub_base(base, &mut tally).await?;
            }
        }
        history.scrub_log(&outline, &mut tally).await?;
        history.find_record::<crate::HistoryRecord>(name::HISTORY).await?;
        // Retention may have deleted objects meanwhile, so reread the catalog and report only those that should still exist.
        let mut damage = history.outline().await?.catalogue.damage;
        damage.extend(dumps.outline().await?.catalogue.damage.into_iter().map(with_dump_prefix));
        Ok(Scrub { at: Some(Timestamp::now()), damage, ..tally.scrub })
    }

    /// Verifies the parts of a base backup or dump. Stops at the first damaged part that a restore needs.
    async fn scrub_base(&self, base: &BaseBackup, tally: &mut Tally<'_>) -> Result<(), Error> {
        let checksums = self.checksums(&base.id).await?;
        // Every release that lists encryption keys (`recipients`) in the manifest also writes checksums. So if keys are listed,
        // missing checksums are damage.
        if checksums.parts.is_empty() && !base.manifest.recipients.is_empty() {
            self.note_missing(&name::checksums(&base.id));
        }
        let checks = stream::iter(0..base.manifest.parts).map(|number| self.check_part(&base.id, number, &checksums));
        let mut checks = checks.buffered(PARALLEL_CHECKS);
        while let Some(checked) = checks.try_next().await? {
            if let Some(damage) = tally.add(checked)
                && !self.note_damaged_part(damage).await?
            {
                break;
            }
        }
        Ok(())
    }

    async fn scrub_log(&self, outline: &Outline, tally: &mut Tally<'_>) -> Result<(), Error> {
        let mut runs = Vec::new();
        // Fetch one block of headers at a time, because a download that is not polled for minutes would time out.
        for block in outline.sources() {
            let pieces: Vec<Piece> = self.headers(vec![block]).try_concat().await?;
            let checks = stream::iter(&pieces).map(|piece| async move { Ok((piece, self.check_piece(piece.id()).await?)) });
            let record = |(piece, checked)| {
                if let Some(damage) = tally.add(checked) {
                    add_to_ranges(&mut runs, piece, damage);
                }
                std::future::ready(Ok::<_, Error>(()))
            };
            checks.buffered(PARALLEL_CHECKS).try_for_each(record).await?;
        }
        runs.into_iter().for_each(|run| self.note_damage(run));
        Ok(())
    }

    /// Rereads a suspect backup part or log piece. `None` if it is intact, or is another kind of object.
    pub(super) async fn recheck(&self, suspect: &Damage) -> Result<Option<Damage>, Error> {
        let checked = match (suspect.part(), suspect.pieces()) {
            (Some((base, number)), _) => self.check_part(&base, number, &self.checksums(&base).await?).await?,
            (_, Some(pieces)) => self.check_piece(*pieces.start()).await?,
            (None, None) => return Ok(None),
        };
        Ok(if let CheckResult::Damaged(damage) = checked { Some(Damage { through: suspect.through, ..damage }) } else { None })
    }

    /// Records damage that a restore or an export found, if a second read confirms it.
    pub async fn record_damage(&self, suspect: &Damage) -> Result<(), Error> {
        let confirmed = match strip_dump_prefix(suspect) {
            Some(suspect) => self.dumps().0.recheck(&suspect).await?.map(with_dump_prefix),
            None => self.recheck(suspect).await?,
        };
        let mut scrub = self.last_scrub().await?;
        if let Some(damage) = confirmed.filter(|damage| scrub.damage.iter().all(|known| known.object != damage.object)) {
            scrub.damage.push(damage);
            self.record_scrub(&scrub).await?;
        }
        Ok(())
    }

    /// Records a damaged part. Returns true if it is harmless because it holds page hashes, which only the next incremental
    /// backup reads.
    pub(super) async fn note_damaged_part(&self, mut damage: Damage) -> Result<bool, Error> {
        if let Some((base, number)) = damage.part().filter(|(base, _)| base.is_paged()) {
            damage.harmless =
                self.without_known_damage().tolerate_unreadable(self.is_hash_part(&base, number).await)?.unwrap_or(false);
        }
        let harmless = damage.harmless;
        self.note_damage(damage);
        Ok(harmless)
    }

    async fn check_part(&self, base: &BaseId, number: u64, checksums: &Checksums) -> Result<CheckResult, Error> {
        let expected = checksums.parts.get(&number).cloned();
        self.check_object(name::part(base, number), move |_, object| Ok((object, expected))).await
    }

    async fn check_piece(&self, (epoch, number): PieceId) -> Result<CheckResult, Error> {
        self.check_object(name::piece(epoch, number), |name, object| {
            Envelope::split(name, object).map(|(_, envelope, encoded)| (encoded, envelope.body))
        })
        .await
    }

    /// Downloads an object and verifies its checksum. An object without a checksum is verified by decoding it. `unwrap` returns
    /// the object's compressed and encrypted body, and its checksum if one was stored.
    async fn check_object(
        &self,
        name: String,
        unwrap: impl for<'a> FnOnce(&str, &'a [u8]) -> Result<(&'a [u8], Option<String>), Error> + Send + 'static,
    ) -> Result<CheckResult, Error> {
        let repo = self.repo.with_long_retry();
        let object = repo.get(&name).await;
        let bytes = object.as_ref().map_or(0, |object| object.len() as u64);
        repo.limits().throttle(bytes.max(MIN_REQUEST_BYTES)).await;
        let verified = blocking(move || match unwrap(&name, &object?)? {
            (encoded, Some(sum)) if checksum::compute(encoded) == sum => Ok(()),
            (_, Some(_)) => Err(Error::damaged(&name, checksum::MISMATCH_REASON)),
            (encoded, None) => {
                object_codec::decode(encoded, repo.key()).map(drop).map_err(|reason| Error::damaged(&name, reason))
            }
        });
        let Err(error) = verified.await else { return Ok(CheckResult::Intact(bytes)) };
        let damage = Damage::from_error(&error).ok_or(error)?;
        Ok(if damage.needs_another_key() { CheckResult::Unchecked(bytes) } else { CheckResult::Damaged(damage) })
    }
}

/// Merges consecutive damaged pieces into one entry, because a bucket lifecycle rule can delete a million of them.
fn add_to_ranges(ranges: &mut Vec<Damage>, piece: &Piece, damage: Damage) {
    let is_full = ranges.len() >= MAX_DAMAGED_RANGES;
    let joins = |run: &&mut Damage| {
        let Some((epoch, last)) = run.pieces().map(|range| *range.end()) else { return false };
        epoch == piece.reign && (is_full || last + 1 == piece.number) && (piece.is_idle() || !run.harmless)
    };
    match ranges.last_mut().filter(joins) {
        Some(run) => run.through = Some(piece.number),
        None => ranges.push(Damage { harmless: piece.is_idle(), ..damage }),
    }
}
