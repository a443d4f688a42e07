//! What a member knows about one fence device of its peer.

use std::time::Duration;

use super::{DeviceStatus, Power};

/// Management controllers have few sessions, and some lock an account after frequent failed logins.
const ROUTINE_INTERVAL: Duration = Duration::from_secs(60);
/// The pause between checks while the member needs the device. It doubles with each failed power-off.
const URGENT_INTERVAL: Duration = Duration::from_secs(2);
/// How often one device is told to switch the peer off, until the peer answers again.
const ATTEMPTS_MAX: u32 = 3;
/// An older answer does not contradict an operator who has pulled the plug.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct Device {
    name: String,
    answer: Option<Result<Power, String>>,
    answered_at: Duration,
    /// When the newest check began.
    checked_at: Duration,
    /// How long the last successful check took.
    check_time: Duration,
    is_check_requested: bool,
    running_check: Option<u64>,
    /// The newest check began after the peer became unreachable.
    is_check_urgent: bool,
    /// The time of the first answer to such a check.
    reachable_since: Option<Duration>,
    attempts: u32,
    power_off_error: Option<String>,
    /// It reported "off" while the peer was running, so it controls another machine or outlet.
    is_miswired: bool,
}

impl Device {
    pub(super) fn new(name: String) -> Self {
        Self { name, ..Self::default() }
    }

    /// Forgets what was learned while the peer was unreachable. A running check will be ignored.
    pub(super) fn reset(&mut self) {
        // Only "off" is outdated. An error must stay visible until the next answer.
        let answer = self.answer.take().filter(|answer| *answer != Ok(Power::Off));
        *self =
            Self { answer, is_check_requested: true, is_miswired: self.is_miswired, ..Self::new(std::mem::take(&mut self.name)) };
    }

    pub(super) fn on_peer_alive(&mut self) {
        self.is_miswired |= self.answer == Some(Ok(Power::Off));
    }

    pub(super) fn check_soon(&mut self) {
        self.is_check_requested = self.running_check.is_none();
    }

    pub(super) fn needs_check(&self, now: Duration, is_urgent: bool) -> bool {
        let is_needed = is_urgent && self.reachable_since.is_none();
        let interval = if is_needed { URGENT_INTERVAL * (1 << self.attempts) } else { ROUTINE_INTERVAL };
        let is_outdated = self.answer.is_none() || (is_urgent && !self.is_check_urgent) || now - self.answered_at >= interval;
        self.running_check.is_none() && (is_outdated || self.is_check_requested)
    }

    pub(super) fn begin_check(&mut self, id: u64, now: Duration, is_urgent: bool) {
        self.checked_at = now;
        (self.running_check, self.is_check_urgent, self.is_check_requested) = (Some(id), is_urgent, false);
    }

    pub(super) fn end_check(&mut self, id: u64, now: Duration, result: &Result<Power, String>) {
        if self.running_check.take_if(|running| *running == id).is_some() {
            (self.answer, self.answered_at) = (Some(result.clone()), now);
            if result.is_ok() {
                self.check_time = now - self.checked_at;
            }
            self.reachable_since = (self.is_check_urgent && result.is_ok()).then(|| self.reachable_since.unwrap_or(now));
            self.is_miswired &= *result != Ok(Power::On);
        }
    }

    pub(super) fn end_power_off(&mut self, now: Duration, result: &Result<Power, String>) {
        (self.answer, self.answered_at, self.reachable_since) = (Some(result.clone()), now, None);
        self.attempts += 1;
        self.power_off_error = match result {
            Ok(Power::Off) => None,
            Ok(Power::On) => Some("the host is still on after the power-off".to_owned()),
            Err(error) => Some(format!("the power-off failed: {error}")),
        };
    }

    /// Since when the device could switch the unreachable peer off, and the peer's last power state.
    pub(super) fn usable_since(&self) -> Option<(Duration, Power)> {
        let power = *self.answer.as_ref()?.as_ref().ok()?;
        self.reachable_since.filter(|_| !self.is_miswired && self.attempts < ATTEMPTS_MAX).map(|since| (since, power))
    }

    /// How long a device like this one may need until the power is off: a fence agent asks for the state first.
    pub(super) fn power_off_time(&self) -> Duration {
        self.check_time * 2
    }

    pub(super) fn has_just_reported_on(&self, now: Duration) -> bool {
        self.answer == Some(Ok(Power::On)) && now - self.answered_at < ANSWER_AGE_MAX
    }

    pub(super) fn status(&self) -> DeviceStatus {
        let miswired = self.is_miswired.then(|| "it reported the running host as off: correct its address or outlet".to_owned());
        DeviceStatus {
            name: self.name.clone(),
            power: self.answer.clone().and_then(Result::ok),
            error: miswired.or_else(|| self.power_off_error.clone()).or_else(|| self.answer.clone()?.err()),
            is_checking: self.running_check.is_some(),
        }
    }
}
