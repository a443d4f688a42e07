//! Logical copy of a source server that cannot be cloned: it has an earlier major version, is a managed service, or lacks the
//! clone plugin or GTIDs. A consistent dump is loaded into a new directory while writes continue.
//!
//! ```text
//!   <data>.new:  empty database ─► temporary server ◄── copy, compare ◄── snapshot barrier ◄── source server
//!                  └ restarted, to upgrade the dumped system tables to this major version
//! ```
//!
//! Accounts are copied as rows of the grant tables, from the same snapshot as the data ([`snapshot_barrier`]). Regent's missing
//! accounts are created afterwards.

use std::path::Path;

use regent_core::{EngineKind, MemberId};
use regent_supervisor::protocol::{FileContent, Job, Rpc, RpcReply};
use tokio::time::timeout;

use super::binlog_position::BinlogPosition;
use super::dump_job::SYSTEM_DATABASES;
use super::reclone::{COPY_TIMEOUT, REMOVE_TIMEOUT, SHORT_TIMEOUT, exit_error, sibling_dir};
use super::{Mysql, accounts, snapshot_barrier};
use crate::error::{EngineError, Fault};
use crate::external::SourceEndpoint;
use crate::host::Host;
use crate::mysql_family::copy::Source;
use crate::mysql_family::dump::{ACTION, QUERY_TIMEOUT};
use crate::mysql_family::session::{Call, Target, literal};
use crate::mysql_family::{dump, external_files};

const KIND: EngineKind = EngineKind::Mysql;

pub(super) struct DumpOptions<'a> {
    /// The members that get replication accounts in the copy.
    pub(super) members: &'a [MemberId],
    /// Whether the copy will replicate by file and position.
    pub(super) by_position: bool,
    /// Whether the system tables may be from another version. The upgrade also grants accounts the new privileges that were split
    /// off from those they hold.
    pub(super) needs_upgrade: bool,
}

impl Mysql {
    /// Creates the copy in `<data>.new`. It does not replace the data directory.
    pub(super) async fn copy_source(
        &self,
        host: &dyn Host,
        (endpoint, source): (&SourceEndpoint, &Target),
        options: &DumpOptions<'_>,
    ) -> Result<(), EngineError> {
        let call = Call::new(ACTION, QUERY_TIMEOUT);
        let mut session = source.connect(&call).await?;
        let bytes = dump::tablespace_bytes(&mut session, &call, KIND).await?;
        let dump_args = dump::system_table_args(&mut session).await?;
        // Create the agent's and the definers' accounts first: `CREATE USER` fails once an older major version's grant tables are
        // loaded.
        let definers =
            dump::definer_placeholders(&mut session, SYSTEM_DATABASES).await?.into_iter().flat_map(|definer| definer.create_sql);
        let first_accounts = accounts::scratch_sql(&self.config) + &accounts::init_file(&definers.collect::<Vec<_>>());
        drop(session);
        if dump::copy_exists(host, bytes).await? {
            return Ok(());
        }
        external_files::check_dirs(host, &self.config, ACTION).await?;
        host.call_supervisor(Rpc::Run(Job::RemoveNew), REMOVE_TIMEOUT).await?;
        let new_dir = sibling_dir(&self.config.data_dir, ".new");
        host.report_progress(0.0, "creating an empty database for the dump");
        self.initialise_directory(host, ACTION, &new_dir, first_accounts).await?;
        let load = Box::pin(async {
            let mut sink = dump::connect_when_ready(&self.admin_port).await?;
            let mut source = Source::connect(source).await?;
            let (executed, position) = snapshot_barrier::snapshot(host, &mut source, options.by_position).await?;
            sink.run(&format!("SET GLOBAL gtid_purged = {}", literal(&executed))).await?;
            let views = dump::copy_server(&mut source, &mut sink, SYSTEM_DATABASES).await?;
            dump::create_programs(views, &mut sink).await?;
            sink.run("SHUTDOWN").await.map(|()| position)
        });
        let position =
            dump::run_import(host, self.dump_job(endpoint, dump_args, &new_dir), (&self.admin_port, KIND, bytes), load).await?;
        self.upgrade_copy(host, &new_dir, options, position).await?;
        external_files::relocate(host, &self.config, ACTION).await?;
        host.report_progress(1.0, "the copy is complete");
        Ok(())
    }

    /// Runs the server's own upgrade on the copy, and configures replication to start at `position`.
    async fn upgrade_copy(
        &self,
        host: &dyn Host,
        new_dir: &Path,
        options: &DumpOptions<'_>,
        position: Option<BinlogPosition>,
    ) -> Result<(), EngineError> {
        host.report_progress(0.99, "upgrading the system tables to this major version");
        let init_file = FileContent {
            path: self.run_file("init.sql"),
            text: accounts::init_file(&accounts::source_sql(&self.config, options.members)),
        };
        let upgrade = if options.needs_upgrade { "--upgrade=FORCE" } else { "--upgrade=AUTO" };
        let extra_args = [upgrade.to_owned(), format!("--init-file={}", init_file.path.display())];
        let args = self.loader_args(new_dir).into_iter().chain(extra_args).collect();
        let job =
            host.call_supervisor(Rpc::Run(self.mysqld_job(args, vec![init_file], COPY_TIMEOUT)), COPY_TIMEOUT + SHORT_TIMEOUT);
        tokio::pin!(job);
        let mut session = tokio::select! {
            ended = &mut job => return Err(exit_error(ended)),
            up = self.await_recipient(host, COPY_TIMEOUT) => up?,
        };
        // The host is a placeholder. The real address is set when the member is told to replicate.
        let channel = position.map(|position| {
            format!("CHANGE REPLICATION SOURCE TO SOURCE_HOST = 'outside.invalid', {}", position.change_source_options())
        });
        let result = session.run(&Call::new(ACTION, QUERY_TIMEOUT), channel.as_deref().unwrap_or("DO 0")).await;
        drop(session);
        self.stop_recipient(host).await;
        match timeout(SHORT_TIMEOUT * 10, &mut job).await {
            Ok(Ok(RpcReply::JobDone { code: 0, .. })) => Ok(result?),
            Ok(ended) => Err(exit_error(ended)),
            Err(_) => {
                host.call_supervisor(Rpc::CancelJob, SHORT_TIMEOUT).await?;
                let _cancelled = timeout(SHORT_TIMEOUT, &mut job).await;
                Err(EngineError::new(ACTION, Fault::Timeout, "the temporary server did not stop"))
            }
        }
    }
}
