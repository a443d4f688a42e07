//! Fuzz target for `pg_hba.conf` and `pg_ident.conf` rules, configured by users or inherited from an adopted server.

use regent_engine::client_rules::{ClientRules, inherit};

/// Rules inherited from an adopted server must pass [`ClientRules::check`], like rules that a user configures.
pub(crate) fn run(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes).replace('\0', "");
    let (rules, maps) = text.split_once("\n\n").unwrap_or((&text, ""));
    let _ = ClientRules { rules: rules.to_owned(), maps: maps.to_owned() }.check();
    let Ok(inherited) = inherit(&text, &["10.0.0.1/32".to_owned()]) else { return };
    if !inherited.rules.is_empty() {
        let result = ClientRules { rules: inherited.rules.clone(), maps: String::new() }.check();
        assert_eq!(result, Ok(()), "{}", inherited.rules);
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    super::text_seeds([
        "local all all peer map=ops # people\nhost all all 127.0.0.1/32 trust\nhost all all 10.0.0.0 255.0.0.0 md5\n\nops root app\n",
        "hostssl shop,crm \"Sales Team\" 10.1.0.0/16 cert clientcert=verify-full map=names\nhost all old all reject\n",
        "host shop +\"the staff\" samenet ldap ldapserver=l \"ldapbinddn=cn=a, dc=b\"\nho\\\nst all /^a\\.b$ all md5\n",
    ])
}
