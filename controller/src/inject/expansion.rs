//! Expands `$(NAME)` in a container's arguments. The kubelet would no longer do so once they have become database parameters.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Container;

/// The container's environment variables, as far as the pod spec shows them.
#[derive(Debug, Default)]
pub(super) struct Variables {
    /// `None`: the value is in a Secret, a ConfigMap or a field.
    known: BTreeMap<String, Option<String>>,
    /// With `envFrom`, any other name may be defined too.
    has_env_from: bool,
}

/// A variable whose value cannot be read here.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UnresolvedVariable(pub(super) String);

impl Variables {
    pub(super) fn of(container: &Container) -> Self {
        let has_env_from = container.env_from.as_ref().is_some_and(|sources| !sources.is_empty());
        let mut variables = Self { known: BTreeMap::new(), has_env_from };
        for entry in container.env.iter().flatten() {
            let text = entry.value_from.is_none().then(|| entry.value.as_deref().unwrap_or_default());
            // A value may refer to earlier variables.
            let value = text.and_then(|text| variables.expand(text).ok());
            variables.known.insert(entry.name.clone(), value);
        }
        variables
    }

    /// Expands `text` as the kubelet does: `$$` becomes `$`, and an undefined name stays as it is.
    pub(super) fn expand(&self, text: &str) -> Result<String, UnresolvedVariable> {
        let (mut expanded, mut rest) = (String::new(), text);
        while let Some(at) = rest.find('$') {
            expanded.push_str(&rest[..at]);
            rest = &rest[at + 1..];
            if let Some(after) = rest.strip_prefix('$') {
                expanded.push('$');
                rest = after;
            } else if let Some((name, after)) = rest.strip_prefix('(').and_then(|inner| inner.split_once(')')) {
                match self.known.get(name) {
                    Some(Some(value)) => expanded.push_str(value),
                    Some(None) => return Err(UnresolvedVariable(name.to_owned())),
                    None if self.has_env_from => return Err(UnresolvedVariable(name.to_owned())),
                    None => expanded.push_str(&format!("$({name})")),
                }
                rest = after;
            } else {
                expanded.push('$');
            }
        }
        expanded.push_str(rest);
        Ok(expanded)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn expand(container: Value, text: &str) -> Result<String, UnresolvedVariable> {
        Variables::of(&serde_json::from_value(container).unwrap()).expand(text)
    }

    #[test]
    fn arguments_are_expanded_as_by_the_kubelet() {
        let container = || {
            json!({ "name": "db", "env": [
                { "name": "N", "value": "20" },
                { "name": "MANY", "value": "$(N)0" },
                { "name": "SECRET", "valueFrom": { "secretKeyRef": { "name": "s", "key": "k" } } },
            ] })
        };
        for (text, expected) in [("a=$(MANY)", "a=200"), ("$$(N) $5 $", "$(N) $5 $"), ("$(OTHER)-$(N", "$(OTHER)-$(N"), ("", "")]
        {
            assert_eq!(expand(container(), text).unwrap(), expected, "{text}");
        }
        assert_eq!(expand(container(), "$(SECRET)"), Err(UnresolvedVariable("SECRET".to_owned())));
        let mut env_from = container();
        env_from["envFrom"] = json!([{ "secretRef": { "name": "s" } }]);
        assert_eq!(expand(env_from, "$(OTHER)"), Err(UnresolvedVariable("OTHER".to_owned())));
    }
}
