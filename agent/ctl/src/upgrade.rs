//! Upgrades a running PostgreSQL cluster to the major version of the pods' image. A rehearsal on a copy first measures the
//! duration.

use regent_client::Method;
use regent_core::backup::{RestoreWish, UpgradeStep, maker};
use regent_core::requests::Restore;
use serde_json::json;

use crate::args::{Output, Upgrade};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::restore::{follow, plan_of, words};

/// `regentctl upgrade`
pub(crate) async fn run(client: &Client, wish: &Upgrade, output: Output) -> Result<(), Failure> {
    let view = client.cluster().await?;
    let by = match &wish.member {
        Some(member) => crate::member::find(&view, member)?,
        None => {
            let by = maker(&view).and_then(|id| view.members.iter().find(|member| member.id == id));
            by.ok_or_else(|| Failure::Refused("no member can run the upgrade".to_owned()))?
        }
    };
    let there = client.to(&[&by.api_address]);
    let to = RestoreWish::Upgrade(if wish.rehearse { UpgradeStep::Rehearse } else { UpgradeStep::Begin });
    let request = |dry_run| json!(Restore { dry_run, ..to.clone().into() });
    let plan = there.change(Method::POST, "/restore", &request(true)).await?;
    if wish.dry_run {
        return crate::print(output, &plan, || words(&plan));
    }
    if output == Output::Table {
        println!("{}", plan_of(&plan));
    }
    if !wish.rehearse {
        let question = format!("Upgrade {} on {} now? Writes are unavailable meanwhile.", view.name, by.name);
        confirm(wish.yes, &question)?;
    }
    let begun = there.change(Method::POST, "/restore", &request(false)).await?;
    if wish.no_wait {
        return crate::print(output, &begun, || words(&begun));
    }
    let status = follow(&there, output).await?;
    if output == Output::Table && !wish.rehearse {
        println!(
            "{} now has {}, and the replicas are being recloned. Run ANALYZE in each database. Check the data, then confirm \
             with `regentctl restore --done` or roll back with `regentctl restore --undo`",
            view.name, status.wish
        );
    }
    Ok(())
}
