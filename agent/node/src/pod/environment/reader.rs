//! Reads environment variables and collects their errors.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use regent_core::pod_env;
use regent_kube::Pod;

use super::READ_WRITE_PORT;

pub(super) struct EnvReader<'a> {
    pub(super) lookup: &'a dyn Fn(&str) -> Option<String>,
    pub(super) problems: Vec<String>,
}

impl EnvReader<'_> {
    pub(super) fn optional(&self, name: &str) -> Option<String> {
        (self.lookup)(name).filter(|value| !value.is_empty())
    }

    pub(super) fn required(&mut self, name: &str) -> String {
        self.optional(name).unwrap_or_else(|| {
            self.problems.push(format!("{name} is not set"));
            String::new()
        })
    }

    pub(super) fn path(&self, name: &str, default: &str) -> PathBuf {
        self.optional(name).unwrap_or_else(|| default.to_owned()).into()
    }

    pub(super) fn parsed<T: FromStr<Err: std::fmt::Display>>(&mut self, name: &str, default: Option<&str>, on_error: T) -> T {
        let text = match (self.optional(name), default) {
            (Some(text), _) => text,
            (None, Some(default)) => default.to_owned(),
            (None, None) => {
                self.required(name);
                return on_error;
            }
        };
        text.parse().unwrap_or_else(|error| {
            self.problems.push(format!("{name} is '{text}': {error}"));
            on_error
        })
    }

    pub(super) fn json<T: serde::de::DeserializeOwned + Default>(&mut self, name: &str) -> T {
        let Some(text) = self.optional(name) else { return T::default() };
        serde_json::from_str(&text).unwrap_or_else(|error| {
            self.problems.push(format!("{name} is not valid JSON for this setting: {error}"));
            T::default()
        })
    }

    pub(super) fn pod(&mut self) -> Pod {
        let addresses = match self.optional("POD_IPS") {
            Some(list) => list,
            None => self.required("POD_IP"),
        };
        let addresses: Vec<&str> = addresses.split(',').map(str::trim).filter(|address| !address.is_empty()).collect();
        let addresses = addresses.into_iter().filter_map(|address| self.address(address)).collect();
        Pod {
            name: self.required("POD_NAME"),
            namespace: self.required("POD_NAMESPACE"),
            uid: self.required("POD_UID"),
            node: self.optional("NODE_NAME").unwrap_or_default(),
            addresses,
        }
    }

    fn address(&mut self, text: &str) -> Option<IpAddr> {
        let address = text.parse::<IpAddr>();
        if address.is_err() {
            self.problems.push(format!("POD_IP: '{text}' is not an IP address"));
        }
        address.ok()
    }

    /// Parses the StatefulSet ordinal from a pod's name: 2 for `db-2`.
    pub(super) fn ordinal(&mut self, pod: &str) -> u64 {
        let ordinal = pod.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
        ordinal.unwrap_or_else(|| {
            if !pod.is_empty() {
                self.problems
                    .push(format!("POD_NAME is '{pod}', which has no ordinal: only pods of a StatefulSet can be members"));
            }
            0
        })
    }

    pub(super) fn slice_port(&mut self, database: u16) -> u16 {
        match self.optional(pod_env::SLICE_PORT).as_deref() {
            None | Some("database") => database,
            Some("router") => READ_WRITE_PORT,
            Some(other) => {
                self.problems.push(format!("REGENT_SLICE_PORT is '{other}': use database or router"));
                database
            }
        }
    }
}
