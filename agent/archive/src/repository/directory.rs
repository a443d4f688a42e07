//! The `file://` repository. It has the layout of `object_store`'s `LocalFileSystem`, which cannot be used because it follows any
//! link and creates world-readable files.

mod files;

use std::collections::BTreeSet;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::{fmt, io};

use async_trait::async_trait;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::path::{Path, PathPart};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMode,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use regent_sys::fs::{self, Metadata};
use rustix::io::Errno;

pub(super) use files::is_world_readable;

const PARALLEL_DELETES: usize = 10;

#[derive(Clone, Debug)]
pub(super) struct Directory {
    root: PathBuf,
}

impl Directory {
    pub(super) fn open(root: &std::path::Path) -> io::Result<Self> {
        Ok(Self { root: fs::canonicalize(root)? })
    }

    /// Runs blocking `work` on the file of `location`.
    async fn run<T: Send + 'static>(
        &self,
        location: &Path,
        work: impl Fn(&std::path::Path) -> io::Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        let (root, file) = (self.root.clone(), self.root.join(location.as_ref()));
        let result = tokio::task::spawn_blocking(move || match work(&file) {
            // Retry as the directory's owner, because NFS with `root_squash` denies access to root.
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::ACCESS | Errno::PERM)) => {
                fs::as_owner_of(&files::non_root_owner(&root, &file).ok_or(error)?, || work(&file))?
            }
            result => result,
        });
        result.await?.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Error::NotFound { path: location.to_string(), source: error.into() },
            io::ErrorKind::AlreadyExists => Error::AlreadyExists { path: location.to_string(), source: error.into() },
            _ => Error::Generic { store: "directory", source: error.into() },
        })
    }

    async fn children(&self, prefix: &Path) -> Result<Vec<(Path, Metadata)>> {
        let children = self.run(prefix, files::list).await?.into_iter();
        Ok(children.filter_map(|(name, meta)| Some((prefix.clone().join(PathPart::parse(&name).ok()?), meta))).collect())
    }

    async fn descendants(self, prefix: Path) -> Result<Vec<ObjectMeta>> {
        // Track visited directories, because symbolic links can form a cycle.
        let (mut pending, mut visited, mut objects) = (vec![prefix], BTreeSet::new(), Vec::new());
        while let Some(prefix) = pending.pop() {
            for (location, meta) in self.children(&prefix).await? {
                if meta.is_file() {
                    objects.push(object_meta(location, &meta));
                } else if visited.insert((meta.dev(), meta.ino())) {
                    pending.push(location);
                }
            }
        }
        Ok(objects)
    }
}

#[async_trait]
impl ObjectStore for Directory {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let (root, overwrite) = (self.root.clone(), options.mode == PutMode::Overwrite);
        self.run(location, move |file| files::put(&root, file, &payload, overwrite)).await?;
        Ok(PutResult { e_tag: None, version: None, extensions: Default::default() })
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let read = move |path: &std::path::Path| {
            let file = fs::open(path)?;
            let meta = Some(file.metadata()?).filter(Metadata::is_file).ok_or(io::ErrorKind::NotFound)?;
            let range = match &options.range {
                _ if options.head => 0..0,
                Some(range) => range.as_range(meta.len()).map_err(io::Error::other)?,
                None => 0..meta.len(),
            };
            let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
            file.read_exact_at(&mut bytes, range.start)?;
            Ok((meta, range, bytes))
        };
        let (meta, range, bytes) = self.run(location, read).await?;
        Ok(GetResult {
            payload: GetResultPayload::Stream(stream::iter([Ok(bytes.into())]).boxed()),
            meta: object_meta(location.clone(), &meta),
            range,
            attributes: Default::default(),
            extensions: Default::default(),
        })
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let delete = |(this, location): (Self, Result<Path>)| async move {
            let location = location?;
            this.run(&location, |file| fs::remove_file(file)).await.map(|()| location)
        };
        stream::repeat(self.clone()).zip(locations).map(delete).buffered(PARALLEL_DELETES).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let objects = stream::once(self.clone().descendants(prefix.cloned().unwrap_or_default()));
        objects.map_ok(|objects| stream::iter(objects).map(Ok)).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let mut result = ListResult { common_prefixes: Vec::new(), objects: Vec::new(), extensions: Default::default() };
        for (location, meta) in self.children(&prefix.cloned().unwrap_or_default()).await? {
            if meta.is_dir() { result.common_prefixes.push(location) } else { result.objects.push(object_meta(location, &meta)) }
        }
        Ok(result)
    }

    async fn put_multipart_opts(&self, _: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        Err(Error::NotSupported { source: "backups use no multipart uploads".into() })
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(Error::NotSupported { source: "backups copy no objects".into() })
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "file://{}", self.root.display())
    }
}

fn object_meta(location: Path, meta: &Metadata) -> ObjectMeta {
    let last_modified = meta.modified().expect("Linux records modification times").into();
    ObjectMeta { location, last_modified, size: meta.len(), e_tag: None, version: None }
}
