//! Edits a cluster's Kubernetes Secret as a filter between `kubectl get` and `kubectl replace`. So only the user who runs it
//! needs access to Secrets.

use std::io::{IsTerminal, Read, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::failure::Failure;

/// The most bytes to read from stdin. Any Secret that Kubernetes accepts fits within this limit.
const SIZE_MAX: u64 = 4 << 20;

const USAGE: &str = "kubectl get secret NAME-regent -o json | regentctl … --secret | kubectl replace -f -";

/// A Secret as JSON.
pub(crate) struct Secret(Value);

impl Secret {
    pub(crate) fn from_stdin() -> Result<Self, Failure> {
        let stdin = std::io::stdin();
        if stdin.is_terminal() {
            return Err(Failure::Usage(format!("--secret reads the Secret from stdin: {USAGE}")));
        }
        let mut text = String::new();
        let read = stdin.take(SIZE_MAX).read_to_string(&mut text);
        read.map_err(|error| Failure::Usage(format!("cannot read the Secret from stdin: {error}")))?;
        Self::parse(&text)
    }

    fn parse(text: &str) -> Result<Self, Failure> {
        Self::from_json(serde_json::from_str(text).unwrap_or_default())
    }

    /// Wraps the JSON output of `kubectl get secret`.
    pub(crate) fn from_json(value: Value) -> Result<Self, Failure> {
        if value["kind"] != "Secret" || !value["data"].is_object() {
            return Err(Failure::Usage(format!("stdin is not a Secret in JSON: {USAGE}")));
        }
        Ok(Self(value))
    }

    /// The decoded value of the data key `name`.
    pub(crate) fn get(&self, name: &str) -> Result<String, Failure> {
        let bytes = self.0["data"][name].as_str().and_then(|text| STANDARD.decode(text).ok());
        let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
        text.ok_or_else(|| Failure::Usage(format!("this Secret has no '{name}': pass the cluster's Secret, NAME-regent")))
    }

    pub(crate) fn set(&mut self, name: &str, text: &str) {
        self.0["data"][name] = json!(STANDARD.encode(text));
    }

    /// Prints the Secret to stdout, which must carry no other output.
    pub(crate) fn write(&self) -> Result<(), Failure> {
        let mut stdout = std::io::stdout();
        let written = writeln!(stdout, "{}", self.0).and_then(|()| stdout.flush());
        written.map_err(|error| Failure::Usage(format!("cannot write the Secret: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editing_one_key_preserves_the_rest_of_the_secret() {
        let text = r#"{"kind":"Secret","metadata":{"resourceVersion":"7"},"data":{"token":"b2xk","admin":"eA=="}}"#;
        let mut secret = Secret::parse(text).unwrap_or_else(|failure| panic!("{failure}"));
        assert_eq!(secret.get("token").ok().as_deref(), Some("old"));
        secret.set("token", "new\nold");
        assert_eq!(secret.get("token").ok().as_deref(), Some("new\nold"));
        assert_eq!((&secret.0["metadata"]["resourceVersion"], &secret.0["data"]["admin"]), (&json!("7"), &json!("eA==")));
        assert!(secret.get("ca.key").is_err_and(|failure| failure.to_string().contains("'ca.key'")));
        assert!(Secret::parse("").is_err_and(|failure| failure.to_string().contains("kubectl get secret")));
    }
}
