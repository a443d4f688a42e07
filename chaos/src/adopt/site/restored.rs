//! The site that is followed is restored while both run: what the other one has received since that instant goes there, too, by itself.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use tokio::time::sleep;

use super::{WHOLE, Way, change, copied, follow, regentctl, routers, same_rows, words, write};
use crate::cluster::Cluster;
use crate::ensure_in_time;
use crate::restore::archives::{Archives, Place};

/// Between two questions whether there is a backup.
const AGAIN: Duration = Duration::from_secs(1);

/// `one` serves, and `two` follows it.
pub(super) async fn restore(one: &Cluster, two: &Cluster, say: &impl Fn(&str)) -> Result<()> {
    let _archives = Archives::start(one, &Place::of(one, None)?, 1)?;
    let until = Instant::now() + WHOLE;
    loop {
        let plan = words(&regentctl(one, &["restore", "--latest", "--dry-run"])?);
        if plan.contains("MiB, verified") {
            break;
        }
        ensure_in_time!(Instant::now() < until, "the site that serves has no backup that was verified: {plan}");
        sleep(AGAIN).await;
    }
    say("the site that serves has a backup");
    write(one, 2001).await?;
    // An instant on which clocks of whole seconds agree, too.
    let at = Timestamp::from_second(Timestamp::now().as_second() + 1)?;
    sleep(Duration::from_secs(2)).await;
    write(one, 2002).await?;
    same_rows(one, two).await.context("before the restore")?;

    let copies = copied(two);
    change(one, "restore", &["restore", &format!("--at={at}"), "--yes"]).await?;
    one.wait_healthy(WHOLE).await.context("the restored site")?;
    write(one, 2003).await?;
    same_rows(one, two).await.context("after the restore")?;
    two.wait_until("the other site follows on", WHOLE, |view| follow(view, two.databases().count())).await?;
    let rows = Way::application(one, routers(one)[0]);
    let rows = rows.texts("SELECT DISTINCT writer FROM moved WHERE writer > 2000 ORDER BY writer").await?;
    ensure!(rows == ["2001", "2003"], "the restored site has {rows:?}");
    ensure!(copied(two) >= copies + two.databases().count(), "a member of the other site was not copied anew");
    say("the site that serves was restored to an earlier instant, and the other one has copied it");
    Ok(())
}
