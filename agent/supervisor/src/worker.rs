//! The thread that touches the data directory, so that a hung disk hangs nobody else. One task at a time.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use crate::account::Account;
use crate::error::Error;
use crate::options::Options;
use crate::protocol::{Done, FileContent, Home, Start};
use crate::wake::Wake;
use crate::{data_dir, files, restore_swap};

/// What it can do.
#[derive(Debug)]
pub(crate) enum Task {
    PrepareStart(Start),
    WriteSecrets(Vec<FileContent>),
    RemoveSecrets,
    BeginData,
    DoubtData,
    EndData,
    PrepareNew,
    RemoveNew,
    Place { homes: Vec<Home>, only_look: bool },
    ExpectSpaces { dirs: Vec<PathBuf> },
    SwapIn,
    TakeIn { now: u64, life: u64, new: bool },
    RemoveOld,
    RemoveScratch,
    FindScripts { folder: Option<PathBuf> },
    Inspect,
}

/// The main loop's end.
#[derive(Debug)]
pub(crate) struct Worker {
    tasks: SyncSender<Task>,
    results: Receiver<Result<Done, Error>>,
}

// === impl Worker ===

impl Worker {
    pub(crate) fn start(options: Options, account: Option<Account>, main: Wake) -> Result<Self, Error> {
        let (tasks, waiting) = sync_channel(1);
        let (send, results) = sync_channel(1);
        crate::thread::start("files", move || {
            while let Ok(task) = waiting.recv() {
                let result = perform(task, &options, account.as_ref());
                if send.send(result).is_err() {
                    return;
                }
                main.wake();
            }
        })?;
        Ok(Self { tasks, results })
    }

    /// Hands a task over. The caller has seen the result of the one before.
    pub(crate) fn give(&self, task: Task) {
        self.tasks.try_send(task).expect("one task at a time, and the thread lives as long as the process");
    }

    /// The result of the task, if it has ended.
    pub(crate) fn result(&self) -> Option<Result<Done, Error>> {
        self.results.try_recv().ok()
    }
}

fn perform(task: Task, options: &Options, account: Option<&Account>) -> Result<Done, Error> {
    match task {
        Task::PrepareStart(start) => files::prepare_start(options, account, &start),
        Task::WriteSecrets(secrets) => files::write_secrets(options, account, &secrets).map(|()| Done::Ok),
        Task::RemoveSecrets => files::remove_secrets(options).map(|()| Done::Ok),
        Task::BeginData => data_dir::begin_data(options, account),
        Task::DoubtData => data_dir::doubt_data(options),
        Task::EndData => data_dir::end_data(options),
        Task::PrepareNew => data_dir::prepare_new(options, account),
        Task::RemoveNew => data_dir::remove_new(options),
        Task::Place { homes, only_look } => data_dir::place(options, account, &homes, only_look),
        Task::ExpectSpaces { dirs } => data_dir::expect_spaces(options, account, &dirs),
        Task::SwapIn => data_dir::swap_in(options),
        Task::TakeIn { now, life, new } => restore_swap::take_in(options, account, (now, life), new),
        Task::RemoveOld => data_dir::remove_old(options),
        Task::RemoveScratch => data_dir::remove_scratch(options),
        Task::FindScripts { folder } => files::find_scripts(options, folder.as_deref()),
        Task::Inspect => data_dir::inspect(options),
    }
}
