//! A `--help` that lists the commands by task, which clap cannot do by itself.

/// Returns clap's help template. Each group has a heading, and the names of its commands with spaces between them.
pub fn grouped_template(groups: &[(&str, &str)], about: impl Fn(&str) -> Option<String>) -> String {
    let width = groups.iter().flat_map(|(_, names)| names.split(' ')).map(str::len).max().unwrap_or(0);
    let line = |name: &str| Some(format!("  {name:width$}  {}\n", about(name)?));
    let group =
        |(heading, names): &(&str, &str)| format!(" {heading}:\n{}", names.split(' ').filter_map(line).collect::<String>());
    let commands: String = groups.iter().map(group).collect();
    format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\nCommands:\n{commands}\nOptions:\n{{options}}{{after-help}}")
}
