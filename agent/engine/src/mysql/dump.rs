//! Logical copy of a source server that cannot be cloned: it has an earlier major version, is managed, or lacks the plugin or
//! GTIDs. A consistent dump is loaded into a new directory while writes continue.
//!
//! ```text
//!   <data>.new:  an empty database ─► a server for the agent alone ◄── copy, compare ◄── gate ◄── the source server
//!                  └ started once more: the system tables, which came with the dump, are brought to this major version
//! ```
//!
//! Accounts are copied as rows of the grant tables, from the same snapshot. Regent's missing accounts are created afterwards.

use std::path::Path;

use regent_core::{EngineKind, MemberId};
use regent_supervisor::protocol::{Ask, Done, FileContent, Job};
use tokio::time::timeout;

use super::binlog_position::BinlogPosition;
use super::dump_job::LEFT_OUT;
use super::reclone::{COPY, REMOVE, SMALL, beside, copier_ended};
use super::{Mysql, accounts, gate};
use crate::error::{EngineError, Fault};
use crate::external::Place;
use crate::host::Host;
use crate::mysql_family::copy::Source;
use crate::mysql_family::dump::{ASKS, DOING};
use crate::mysql_family::session::{Call, Target, literal};
use crate::mysql_family::{dump, external_files};

const KIND: EngineKind = EngineKind::Mysql;

/// What a copy is to become.
pub(super) struct DumpTarget<'a> {
    /// Who get accounts in it.
    pub(super) members: &'a [MemberId],
    /// It will receive by file and position.
    pub(super) by_position: bool,
    /// Its system tables may be of another version. An upgrade gives accounts the rights that were split off from theirs.
    pub(super) upgraded: bool,
}

impl Mysql {
    /// Makes the copy; the caller swaps it in.
    pub(super) async fn take_dump(
        &self,
        host: &dyn Host,
        (place, source): (&Place, &Target),
        wanted: &DumpTarget<'_>,
    ) -> Result<(), EngineError> {
        let call = Call::new(DOING, ASKS);
        let mut session = source.connect(&call).await?;
        let bytes = dump::size(&mut session, &call, KIND).await?;
        let what = dump::system_tables(&mut session).await?;
        // They come first, because the server refuses `CREATE USER` once it has the grant tables of an older series.
        let stand_ins = dump::stand_ins(&mut session, LEFT_OUT).await?.into_iter().flat_map(|stand_in| stand_in.create);
        let first_accounts = accounts::scratch(&self.config) + &accounts::file(&stand_ins.collect::<Vec<_>>());
        drop(session);
        if dump::is_there(host, bytes).await? {
            return Ok(());
        }
        external_files::look(host, &self.config, DOING).await?;
        host.ask(Ask::Run(Job::RemoveNew), REMOVE).await?;
        let new = beside(&self.config.data_dir, ".new");
        host.progress(0.0, "creating an empty database for the dump");
        self.initialise_directory(host, DOING, &new, first_accounts).await?;
        let fill = Box::pin(async {
            let mut sink = dump::connect_when_ready(&self.admin_port).await?;
            let mut source = Source::connect(source).await?;
            let (executed, reached) = gate::snapshot(host, &mut source, wanted.by_position).await?;
            sink.run(&format!("SET GLOBAL gtid_purged = {}", literal(&executed))).await?;
            let views = dump::copy_server(&mut source, &mut sink, LEFT_OUT).await?;
            dump::create_programs(views, &mut sink).await?;
            sink.run("SHUTDOWN").await.map(|()| reached)
        });
        let reached = dump::run(host, self.dump_job(place, what, &new), (&self.admin_port, KIND, bytes), fill).await?;
        self.renew_system_tables(host, &new, wanted, reached).await?;
        external_files::place(host, &self.config, DOING).await?;
        host.progress(1.0, "the copy is complete");
        Ok(())
    }

    /// As a new program does with old data. From `place` on it will receive.
    async fn renew_system_tables(
        &self,
        host: &dyn Host,
        new: &Path,
        wanted: &DumpTarget<'_>,
        place: Option<BinlogPosition>,
    ) -> Result<(), EngineError> {
        host.progress(0.99, "upgrading the system tables to this major version");
        let own = FileContent {
            path: self.run_file("init.sql"),
            text: accounts::file(&accounts::brought(&self.config, wanted.members)),
        };
        let upgrade = if wanted.upgraded { "--upgrade=FORCE" } else { "--upgrade=AUTO" };
        let more = [upgrade.to_owned(), format!("--init-file={}", own.path.display())];
        let args = self.reader(new).into_iter().chain(more).collect();
        let job = host.ask(Ask::Run(self.mysqld(args, vec![own], COPY)), COPY + SMALL);
        tokio::pin!(job);
        let mut session = tokio::select! {
            ended = &mut job => return Err(copier_ended(ended)),
            up = self.copier_is_up(host, COPY) => up?,
        };
        // The way there is told with the order to follow.
        let channel =
            place.map(|place| format!("CHANGE REPLICATION SOURCE TO SOURCE_HOST = 'outside.invalid', {}", place.options()));
        let placed = session.run(&Call::new(DOING, ASKS), channel.as_deref().unwrap_or("DO 0")).await;
        drop(session);
        self.end_copier(host).await;
        match timeout(SMALL * 10, &mut job).await {
            Ok(Ok(Done::JobDone { code: 0, .. })) => Ok(placed?),
            Ok(ended) => Err(copier_ended(ended)),
            Err(_) => {
                host.ask(Ask::CancelJob, SMALL).await?;
                let _cancelled = timeout(SMALL, &mut job).await;
                Err(EngineError::new(DOING, Fault::Timeout, "the temporary server did not stop"))
            }
        }
    }
}
