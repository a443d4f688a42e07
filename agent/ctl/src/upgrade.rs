//! Upgrades a running PostgreSQL cluster to the major version of the pods' image. A rehearsal on a copy first measures the
//! duration.

use regent_core::backup::{RestoreAction, UpgradeStep, backup_member};
use regent_core::requests::Restore;
use serde_json::json;

use crate::args::{Output, Upgrade};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::restore::{follow_progress, message_of, plan_of};

pub(crate) async fn run(client: &Client, args: &Upgrade, output: Output) -> Result<(), Failure> {
    let view = client.cluster_after_election().await?;
    let runner = match &args.member {
        Some(member) => crate::member::find(&view, member)?,
        None => {
            let runner = backup_member(&view).and_then(|id| view.members.iter().find(|member| member.id == id));
            runner.ok_or_else(|| Failure::Refused("no member can run the upgrade".to_owned()))?
        }
    };
    let agent = client.for_members(&[&runner.api_address]);
    let to = RestoreAction::Upgrade(if args.rehearse { UpgradeStep::Rehearse } else { UpgradeStep::Begin });
    let request = |dry_run| json!(Restore { dry_run, ..to.clone().into() });
    let plan = crate::restore::send(&agent, &request(true)).await?;
    if args.dry_run {
        return crate::print(output, &plan, || message_of(&plan));
    }
    if output == Output::Table {
        println!("{}", plan_of(&plan));
    }
    if !args.rehearse {
        let question = format!("Upgrade {} on {} now? Writes are unavailable meanwhile.", view.name, runner.name);
        confirm(args.yes, &question)?;
    }
    let reply = crate::restore::send(&agent, &request(false)).await?;
    if args.no_wait {
        return crate::print(output, &reply, || message_of(&reply));
    }
    let status = follow_progress(&agent, output).await?;
    if output == Output::Table && !args.rehearse {
        println!(
            "{} now has {}, and the replicas are being recloned. Run ANALYZE in each database. Check the data, then confirm \
             with `regentctl restore --done` or roll back with `regentctl restore --undo`",
            view.name, status.wish
        );
    }
    Ok(())
}
