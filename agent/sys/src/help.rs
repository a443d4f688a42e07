//! A `--help` that lists the commands by task, which clap cannot do by itself.

/// Returns clap's help template. Each group has a heading, and the names of its commands with spaces between them. `describe`
/// returns a command's summary and its other spellings.
pub fn grouped_template<'a>(groups: &[(&str, &str)], describe: impl Fn(&str) -> Option<(String, Vec<&'a str>)>) -> String {
    let width = groups.iter().flat_map(|(_, names)| names.split(' ')).map(str::len).max().unwrap_or(0);
    let line = |name: &str| {
        let (about, aliases) = describe(name)?;
        let aliases = if aliases.is_empty() { String::new() } else { format!(" [alias: {}]", aliases.join(", ")) };
        Some(format!("  {name:width$}  {about}{aliases}\n"))
    };
    let group =
        |(heading, names): &(&str, &str)| format!(" {heading}:\n{}", names.split(' ').filter_map(line).collect::<String>());
    let commands: String = groups.iter().map(group).collect();
    format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\nCommands:\n{commands}\nOptions:\n{{options}}{{after-help}}")
}
