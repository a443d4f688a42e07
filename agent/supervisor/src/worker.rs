//! Runs file operations on the data directory in a separate thread, one at a time, so that a hung disk blocks nothing else.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use crate::account::Account;
use crate::error::Error;
use crate::options::Options;
use crate::protocol::{ExternalDir, FileContent, RpcReply, Start};
use crate::wake::Waker;
use crate::{data_dir, files, restore_swap};

#[derive(Debug)]
pub(crate) enum Task {
    PrepareStart(Start),
    WriteSecrets(Vec<FileContent>),
    RemoveSecrets,
    BeginInit,
    MarkUnfinished,
    MarkFinished,
    PrepareNew,
    RemoveNew,
    StageExternalFiles { dirs: Vec<ExternalDir>, dry_run: bool },
    PrepareTablespaces { dirs: Vec<PathBuf> },
    SwapIn,
    SwapRestoredData { from: u64, to: u64, use_restored: bool },
    RemoveOld,
    RemoveScratch,
    FindScripts { dir: Option<PathBuf> },
    Inspect,
}

/// The main loop's handle to the worker thread.
#[derive(Debug)]
pub(crate) struct Worker {
    tasks: SyncSender<Task>,
    results: Receiver<Result<RpcReply, Error>>,
}

impl Worker {
    pub(crate) fn start(options: Options, account: Option<Account>, main_waker: Waker) -> Result<Self, Error> {
        let (tasks, queue) = sync_channel(1);
        let (send, results) = sync_channel(1);
        crate::thread::start("files", move || {
            while let Ok(task) = queue.recv() {
                let result = perform(task, &options, account.as_ref());
                if send.send(result).is_err() {
                    return;
                }
                main_waker.wake();
            }
        })?;
        Ok(Self { tasks, results })
    }

    /// Sends `task` to the worker thread. The previous task's result must have been collected with [`Self::take_result`].
    pub(crate) fn submit(&self, task: Task) {
        self.tasks.try_send(task).expect("one task at a time, and the thread lives as long as the process");
    }

    /// The result of the task, if it has ended.
    pub(crate) fn take_result(&self) -> Option<Result<RpcReply, Error>> {
        self.results.try_recv().ok()
    }
}

fn perform(task: Task, options: &Options, account: Option<&Account>) -> Result<RpcReply, Error> {
    match task {
        Task::PrepareStart(start) => files::prepare_start(options, account, &start),
        Task::WriteSecrets(secrets) => files::write_secrets(options, account, &secrets).map(|()| RpcReply::Ok),
        Task::RemoveSecrets => files::remove_secrets(options).map(|()| RpcReply::Ok),
        Task::BeginInit => data_dir::begin_init(options, account),
        Task::MarkUnfinished => data_dir::mark_unfinished(options),
        Task::MarkFinished => data_dir::mark_finished(options),
        Task::PrepareNew => data_dir::prepare_new(options, account),
        Task::RemoveNew => data_dir::remove_new(options),
        Task::StageExternalFiles { dirs, dry_run } => data_dir::stage_external_files(options, account, &dirs, dry_run),
        Task::PrepareTablespaces { dirs } => data_dir::prepare_tablespaces(options, account, &dirs),
        Task::SwapIn => data_dir::swap_in(options),
        Task::SwapRestoredData { from, to, use_restored } => restore_swap::swap_in(options, account, (from, to), use_restored),
        Task::RemoveOld => data_dir::remove_old(options),
        Task::RemoveScratch => data_dir::remove_scratch(options),
        Task::FindScripts { dir } => files::find_scripts(options, dir.as_deref()),
        Task::Inspect => data_dir::inspect(options),
    }
}
