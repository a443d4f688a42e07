//! `regentctl fencing`: the power fencing of a two-member cluster.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use regent_core::power_fencing::{DeviceStatus, FencingState, FencingStatus};
use regent_core::view::MemberView;
use serde_json::{Value, json};

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::{change, tables, terminal};

/// An agent waits up to 8 s for its devices.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum FencingCommand {
    /// Confirm that a member's host is powered off, so that the other member continues alone.
    ///
    /// Use it when no fence device answers. If that host is in fact running, both members may accept writes.
    #[command(after_help = "Examples:
  regentctl fencing confirm m1")]
    Confirm {
        /// Confirm it for this member (name or ID).
        member: String,
        /// Let the replica of an `async` cluster continue, although it may lack acknowledged writes.
        #[arg(long)]
        allow_data_loss: bool,
        /// Skip the confirmation prompt.
        #[arg(long, short)]
        yes: bool,
    },
}

pub(crate) async fn run(client: &Client, command: Option<FencingCommand>, output: Output) -> Result<(), Failure> {
    let view = client.to_database_member().await?.cluster().await?;
    let mut databases = view.members.iter().filter(|member| !member.database_address.is_empty() && !member.id.is_source());
    let Some(FencingCommand::Confirm { member, allow_data_loss, yes }) = command else {
        return show(client, databases.collect(), output).await;
    };
    let off = crate::member::find(&view, &member)?;
    let survivor =
        databases.find(|other| other.id != off.id).ok_or_else(|| Failure::Refused("there is no second member".to_owned()))?;
    change::confirm(yes, &format!("Is the host of {} powered off? If it is running, both members may accept writes.", off.name))?;
    let client = client.for_members(&[&survivor.api_address]).with_min_timeout(CONFIRM_TIMEOUT);
    let mut request = json!({ "confirm_off": off.name });
    // An older agent refuses the field.
    if allow_data_loss {
        request["allow_data_loss"] = json!(true);
    }
    let reply = client.send_change(Method::POST, "/fencing", &request).await?;
    crate::print(output, &reply, || format!("{} continues without {}: see `regentctl list`", survivor.name, off.name))
}

async fn show(client: &Client, members: Vec<&MemberView>, output: Output) -> Result<(), Failure> {
    let client = client.authenticated().with_min_timeout(STATUS_TIMEOUT);
    let replies =
        join_all(members.iter().map(async |member| client.for_members(&[&member.api_address]).get("/fencing").await)).await;
    let (mut entries, mut rows): (Vec<Value>, Vec<[String; 3]>) = Default::default();
    for (member, reply) in members.iter().zip(replies) {
        let name = member.name.clone();
        match reply {
            Err(denied @ Failure::Denied(_)) => return Err(denied),
            Err(failure) => {
                entries.push(json!({ "member": name, "state": "unknown", "message": failure.to_string(), "devices": [] }));
                rows.push([name, "unknown".to_owned(), format!("no status from {}", member.api_address)]);
            }
            Ok(FencingStatus { state, message, devices, .. }) => {
                entries.push(json!({ "member": name, "state": state, "message": message, "devices": devices }));
                let inactive = "it needs `fencing_file`, and exactly two members".to_owned();
                rows.push([name, tables::variant_name(&state), if state == FencingState::Inactive { inactive } else { message }]);
                rows.extend(devices.iter().map(|device| [String::new(), String::new(), describe(device)]));
            }
        }
    }
    crate::print(output, &json!({ "members": entries }), || {
        terminal::clean_lines(&tables::plain(["MEMBER", "STATE", "MESSAGE"], &rows))
    })
}

pub(crate) fn describe(device: &DeviceStatus) -> String {
    let power = device.power.filter(|_| !device.is_checking).map(|power| format!("power is {}", tables::variant_name(&power)));
    format!("{}: {}", device.name, device.error.as_deref().or(power.as_deref()).unwrap_or("no answer yet"))
}
