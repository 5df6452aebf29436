//! `completion`: prints shell scripts that complete commands, flags and values, generated from the table of commands.

use clap_complete::{Shell, generate};

use crate::{
    catalog::{Answer, Catalog, Command, Context, GROUPS, Run},
    failure::Failure,
    flags::{Flag, Kind, Line},
    output,
};

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "completion",
    usage: "<bash | zsh | fish | powershell>",
    about: "Print a script that completes commands and flags in a shell",
    detail: "bash:        source <(etcdctl completion bash)\n\
             zsh:         etcdctl completion zsh >\"${fpath[1]}/_etcdctl\"\n\
             fish:        etcdctl completion fish >~/.config/fish/completions/etcdctl.fish\n\
             PowerShell:  etcdctl completion powershell | Out-String | Invoke-Expression",
    example: "completion bash",
    flags: &[],
    run: Run::Offline(run),
}];

fn run<'a>(context: &'a Context, line: &'a Line) -> Answer<'a> {
    Box::pin(async move {
        let shell = match line.words.as_slice() {
            [word] => match word.as_str() {
                "bash" => Shell::Bash,
                "zsh" => Shell::Zsh,
                "fish" => Shell::Fish,
                "powershell" => Shell::PowerShell,
                other => {
                    return Err(Failure::error(format!(
                        "invalid argument {other:?} for \"completion\": want bash, zsh, fish or powershell"
                    )));
                }
            },
            words => return Err(Failure::error(format!("accepts 1 arg(s), received {}", words.len()))),
        };
        output::raw(&script(context.catalog, shell));
        Ok(())
    })
}

fn script(catalog: Catalog, shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    generate(shell, &mut described(catalog), catalog.name(), &mut script);
    script
}

/// Describes the program's commands to clap.
fn described(catalog: Catalog) -> clap::Command {
    let root = clap::Command::new(catalog.name())
        .about(catalog.about())
        .disable_help_subcommand(true)
        .disable_help_flag(true)
        .args(catalog.flags().iter().map(|flag| argument(flag).global(true)));
    let mut root = root;
    for command in catalog.commands() {
        let (first, second) =
            command.name.split_once(' ').map_or((command.name, None), |(a, b)| (a, Some(b)));
        let leaf = |name: &'static str| {
            clap::Command::new(name)
                .about(command.about)
                .disable_help_flag(true)
                .args(command.flags.iter().map(argument))
        };
        let Some(second) = second else {
            root = root.subcommand(leaf(first));
            continue;
        };
        if root.find_subcommand(first).is_none() {
            let about = GROUPS.iter().find(|(name, _)| *name == first).map_or("", |(_, about)| about);
            root = root.subcommand(clap::Command::new(first).about(about).disable_help_flag(true));
        }
        root = root.mut_subcommand(first, |group| group.subcommand(leaf(second)));
    }
    root
}

fn argument(flag: &Flag) -> clap::Arg {
    let argument = clap::Arg::new(flag.name).long(flag.name).help(flag.about).required(false);
    let argument = match flag.short {
        Some(letter) => argument.short(letter),
        None => argument,
    };
    let path = flag.name.ends_with("cert") || flag.name == "key" || flag.name.ends_with("-dir");
    match flag.kind {
        Kind::Switch => argument.action(clap::ArgAction::SetTrue),
        _ if path => argument.value_hint(clap::ValueHint::AnyPath),
        _ if !flag.values.is_empty() => argument.value_parser(flag.values.to_vec()),
        _ => argument.value_hint(clap::ValueHint::Other),
    }
}

#[cfg(test)]
mod tests {
    use super::{Shell, script};
    use crate::{catalog::Program, command::catalog};

    #[test]
    fn every_shell_gets_every_command() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish, Shell::PowerShell] {
            let script = String::from_utf8(script(catalog(Program::Etcdctl), shell)).unwrap();
            for word in ["etcdctl", "grant-permission", "print-value-only", "make-mirror", "write-out"] {
                assert!(script.contains(word), "{shell}: {word}");
            }
        }
    }
}
