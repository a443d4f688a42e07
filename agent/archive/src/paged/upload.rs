//! Chooses the parent of a page-level backup, and uploads what its [`Sink`] produces.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use jiff::Timestamp;
use tokio::sync::mpsc;

use super::chain::Chains;
use super::format::Index;
use super::hashes::PageHashes;
use super::sink::{Output, Sink};
use crate::catalogue::BaseBackup;
use crate::error::Error;
use crate::history::base::Checksums;
use crate::history::{BackupHistory, Progress, ProgressFn, blocking};
use crate::layout::{BaseId, Manifest, name};

/// The options that choose between a full and an incremental backup.
#[derive(Clone, Debug)]
pub struct UploadOptions {
    /// The member that takes the backup, as in [`Manifest::member`].
    pub member: String,
    /// Days between full backups. `None` always takes a full backup.
    pub full_every_days: Option<u32>,
    /// An existing directory for the parent's page hashes.
    pub temporary_dir: PathBuf,
}

/// A backup that is being stored. After a failure, [`BackupHistory::delete_base`] removes its parts.
#[derive(Debug)]
pub struct Upload {
    history: BackupHistory,
    id: BaseId,
    parent: Option<BaseId>,
    input: mpsc::Receiver<Output>,
}

/// A backup that lacks only its manifest.
#[derive(Debug)]
pub struct Uploaded {
    upload: Upload,
    bytes: u64,
    checksums: Checksums,
}

impl BackupHistory {
    /// Starts a backup. It is incremental if the options allow that and the newest backup is intact.
    pub async fn begin_upload(&self, options: &UploadOptions) -> Result<(Sink, Upload), Error> {
        let (parent, hashes) = self.find_parent(options).await?.unzip();
        let (output, input) = mpsc::channel(1);
        let index = Index { recipients: self.repo.recipients(), ..Index::default() };
        let sink = Sink::new(index, hashes, self.repo.limits().clone(), output);
        Ok((sink, Upload { history: self.clone(), id: BaseId::generate().with_type_suffix(parent.is_some()), parent, input }))
    }

    async fn find_parent(&self, options: &UploadOptions) -> Result<Option<(BaseId, PageHashes)>, Error> {
        let Some(days) = options.full_every_days else { return Ok(None) };
        let bases = self.bases().await?;
        let Some(parent) = Chains::new(&bases).next_parent(&options.member, days, Timestamp::now()) else { return Ok(None) };
        match self.read_hashes(parent, &options.temporary_dir).await {
            Ok(hashes) => Ok(Some((parent.id.clone(), hashes))),
            Err(error) if error.is_transient() => Err(error),
            Err(error) => {
                tracing::error!(parent = %parent.id, %error, "Taking a full backup instead of an incremental one");
                Ok(None)
            }
        }
    }

    /// Downloads the page hashes of `parent` and its ancestors into a temporary file in `directory`. Fails if an incremental
    /// backup based on `parent` would not be restorable with the current key.
    async fn read_hashes(&self, parent: &BaseBackup, directory: &Path) -> Result<PageHashes, Error> {
        self.check_complete(&parent.id, &parent.manifest).await?;
        let index = self.index(&parent.id, &parent.manifest).await?;
        if index.recipients != self.repo.recipients() {
            return Err(Error::Invalid("the encryption key has changed".to_owned()));
        }
        let failure = self.last_drill().await?.map(|drill| drill.error).unwrap_or_default();
        let recorded = self.last_scrub().await?.damage;
        let hashes = Arc::new(PageHashes::create(directory, &index)?);
        for (id, manifest) in self.chain(&parent.id, &parent.manifest).await? {
            if let Some(damage) = recorded.iter().find(|damage| damage.part().is_some_and(|(base, _)| base == id)) {
                return Err(Error::damaged(&damage.object, &damage.reason));
            }
            // Also check the last restore drill's error, because earlier releases record a damaged part only there.
            if failure.contains(&name::base(&id)) {
                return Err(Error::Invalid(format!("the last restore drill failed: {failure}")));
            }
            let index = Arc::new(self.index(&id, &manifest).await?);
            for number in &index.hash_parts {
                let (hashes, index) = (Arc::clone(&hashes), Arc::clone(&index));
                self.read_part(&id, *number, move |name, part| hashes.apply(&index, &super::format::parse_runs(name, part)?))
                    .await?;
            }
        }
        Ok(Arc::into_inner(hashes).expect("each reader has returned"))
    }
}

impl Upload {
    #[must_use]
    pub fn id(&self) -> &BaseId {
        &self.id
    }

    /// Stores parts until the sink is finished. `total` is the expected size of all files, for `progress`.
    pub async fn transfer(mut self, total: u64, progress: ProgressFn<'_>) -> Result<Uploaded, Error> {
        let mut finished = None;
        let parts = stream::poll_fn(|context| self.input.poll_recv(context)).filter_map(|output| {
            match output {
                Output::Part { number, bytes } => return future::ready(Some((number, bytes))),
                Output::Progress(done) => progress(Progress { done, total: total.max(done) }),
                Output::Finished { bytes } => finished = Some(bytes),
            }
            future::ready(None)
        });
        let uploads = parts.map(|(number, bytes)| self.history.write_part(&self.id, number, move || Ok(bytes)));
        let checksums = uploads.buffer_unordered(self.history.repo.limits().max_uploads()).try_collect().await?;
        let bytes = finished.ok_or_else(|| Error::Invalid("the source of the backup ended early".to_owned()))?;
        progress(Progress { done: bytes, total: bytes });
        Ok(Uploaded { upload: self, bytes, checksums })
    }

    /// Feeds the data directory of a stopped server into `sink`, and stores it.
    pub async fn transfer_tree(
        self,
        mut sink: Sink,
        root: &Path,
        total: u64,
        progress: ProgressFn<'_>,
    ) -> Result<Uploaded, Error> {
        let root = root.to_owned();
        // Keep the sink alive after a failed read, so that the read error is reported instead of the upload's "ended early".
        let read = async {
            let (result, sink) = blocking(move || Ok((sink.tree(&root), sink))).await?;
            result?;
            blocking(move || sink.finish()).await
        };
        Ok(future::try_join(read, self.transfer(total, progress)).await?.1)
    }
}

impl Uploaded {
    /// Writes the manifest. The backup exists once this has returned.
    pub async fn commit(self, manifest: Manifest) -> Result<(), Error> {
        let Self { upload: Upload { history, id, parent, .. }, bytes, checksums } = self;
        history.commit_base(&id, Manifest { parent, bytes, ..manifest }, &checksums).await
    }
}
