//! The table of commands, and finding the command that a command line names.
//!
//! Each command is one row with its name, flags, help and function. The rows are in the files of the commands. Help,
//! completion, suggestions and flag parsing all use them. As in etcdctl, a command name may be shortened as long as it
//! is unique. Not here: the commands themselves (`command/`).

use std::{future::Future, pin::Pin};

use crate::{
    failure::Failure,
    flags::{Argument, Flag, Kind, Line},
    offline::Offline,
    session::Session,
    suggest,
};

/// One command.
pub(crate) struct Command {
    /// One word or two.
    pub(crate) name: &'static str,
    /// Arguments in the usage line.
    pub(crate) usage: &'static str,
    pub(crate) about: &'static str,
    /// Further paragraphs of the help. May be empty.
    pub(crate) detail: &'static str,
    /// Example command lines without the program's name, one per line.
    pub(crate) example: &'static str,
    pub(crate) flags: &'static [Flag],
    pub(crate) run: Run,
}

/// The future of a running command.
pub(crate) type Answer<'a> = Pin<Box<dyn Future<Output = Result<(), Failure>> + 'a>>;

/// The function of a command.
#[derive(Clone, Copy)]
pub(crate) enum Run {
    /// Needs a connection to members.
    Online(for<'a> fn(&'a Session, &'a Line) -> Answer<'a>),
    /// Works on local files, or on nothing.
    Offline(for<'a> fn(&'a Context, &'a Line) -> Answer<'a>),
}

/// What commands without a connection may need.
pub(crate) struct Context {
    pub(crate) catalog: Catalog,
    pub(crate) offline: Offline,
}

/// The programs that this crate implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// The client of a running cluster.
    Etcdctl,
    /// The tool for files of a stopped member.
    Etcdutl,
}

/// A program with its commands.
#[derive(Clone, Copy)]
pub(crate) struct Catalog {
    pub(crate) program: Program,
    /// In groups.
    pub(crate) rows: &'static [&'static [Command]],
}

impl Catalog {
    pub(crate) fn name(self) -> &'static str {
        match self.program {
            Program::Etcdctl => "etcdctl",
            Program::Etcdutl => "etcdutl",
        }
    }

    pub(crate) fn about(self) -> &'static str {
        match self.program {
            Program::Etcdctl => "Reads, writes and manages a running Binnacle or etcd cluster.",
            Program::Etcdutl => "Works on snapshots and data directories without a running member.",
        }
    }

    /// Flags that every command accepts.
    pub(crate) fn flags(self) -> &'static [Flag] {
        match self.program {
            Program::Etcdctl => crate::flags::GLOBAL,
            Program::Etcdutl => &[crate::flags::HELP, crate::flags::WRITE_OUT],
        }
    }

    /// Sorted by name.
    pub(crate) fn commands(self) -> Vec<&'static Command> {
        let mut commands: Vec<_> = self.rows.iter().copied().flatten().collect();
        commands.sort_by_key(|command| command.name);
        commands
    }
}

/// Help texts for the first word of two-word commands.
pub(crate) const GROUPS: &[(&str, &str)] = &[
    ("alarm", "Show and clear alarms"),
    ("auth", "Control whether clients must log in"),
    ("check", "Run load tests"),
    ("downgrade", "Take the cluster back to an older version"),
    ("endpoint", "Inspect single members"),
    ("lease", "Start, renew and end leases"),
    ("member", "Show and change who is in the cluster"),
    ("role", "Manage roles and their permissions"),
    ("snapshot", "Work with snapshot files"),
    ("user", "Manage users and their roles"),
];

/// The result of finding a command.
pub(crate) enum Resolved {
    /// A command, and the arguments without its name.
    Command(&'static Command, Vec<String>),
    /// Only the first word of a two-word command.
    Group(&'static str),
    Nothing,
}

impl Catalog {
    pub(crate) fn find(self, arguments: &[String]) -> Result<Resolved, Failure> {
        // `--prefix` is a switch of `get`, and takes a value in `make-mirror`. Before a command, cobra assumes a value.
        self.find_assuming(arguments, Kind::Switch).or_else(|failure| {
            match self.find_assuming(arguments, Kind::Text) {
                Ok(found @ Resolved::Command(..)) => Ok(found),
                _ => Err(failure),
            }
        })
    }

    fn find_assuming(self, arguments: &[String], ambiguous: Kind) -> Result<Resolved, Failure> {
        let commands = self.commands();
        let mut words = word_positions(arguments, self, &commands, ambiguous);
        let Some(first) = words.next() else { return Ok(Resolved::Nothing) };
        let mut names: Vec<&'static str> =
            commands.iter().filter_map(|command| command.name.split(' ').next()).collect();
        names.dedup();
        let name = choose(&arguments[first], &names)
            .map_err(|hints| self.unknown(&arguments[first], None, &hints))?;
        let without = |positions: &[usize]| {
            let kept = arguments.iter().enumerate().filter(|(position, _)| !positions.contains(position));
            kept.map(|(_, argument)| argument.clone()).collect()
        };
        if let Some(command) = commands.iter().find(|command| command.name == name) {
            return Ok(Resolved::Command(command, without(&[first])));
        }
        let Some(second) = words.next() else { return Ok(Resolved::Group(name)) };
        let of_group =
            |command: &&'static Command| command.name.split_once(' ').filter(|(group, _)| *group == name);
        let names: Vec<&'static str> =
            commands.iter().filter_map(|command| of_group(command).map(|(_, second)| second)).collect();
        let subcommand = choose(&arguments[second], &names)
            .map_err(|hints| self.unknown(&arguments[second], Some(name), &hints))?;
        let full =
            commands.iter().find(|command| of_group(command).is_some_and(|(_, second)| second == subcommand));
        Ok(full
            .map_or(Resolved::Group(name), |command| Resolved::Command(command, without(&[first, second]))))
    }

    fn unknown(self, word: &str, group: Option<&str>, hints: &[&str]) -> Failure {
        let within = group.map_or_else(|| self.name().to_owned(), |group| format!("{} {group}", self.name()));
        let hint = suggest::hint(hints);
        Failure::error(format!(
            "unknown command {word:?} for {within:?}{hint}\nRun '{within} --help' for usage."
        ))
    }
}

/// The exact name or the only name with this prefix. Otherwise suggestions.
fn choose(word: &str, names: &[&'static str]) -> Result<&'static str, Vec<&'static str>> {
    let begun: Vec<&'static str> = names.iter().copied().filter(|name| name.starts_with(word)).collect();
    match (names.iter().find(|name| **name == word), begun.as_slice()) {
        (Some(name), _) => Ok(name),
        (None, [name]) => Ok(name),
        (None, _) => Err(suggest::nearest(word, names.iter().copied())),
    }
}

/// Positions of the words before `--` that are neither flags nor their values. The command is still unknown here, so a
/// flag that only some commands have as a switch counts as `ambiguous`.
fn word_positions<'a>(
    arguments: &'a [String],
    catalog: Catalog,
    commands: &'a [&'static Command],
    ambiguous: Kind,
) -> impl Iterator<Item = usize> + 'a {
    let takes_value = move |name: &str, dashes: usize| {
        let mut known = catalog.flags().iter().chain(commands.iter().flat_map(|command| command.flags));
        let mut last_letter = None;
        if dashes == 1 && known.clone().all(|flag| flag.name != name) {
            last_letter = name.chars().last();
        }
        let matching = |flag: &&Flag| match last_letter {
            Some(letter) => flag.short == Some(letter) && name.chars().count() == 1,
            None => flag.name == name,
        };
        let kinds: Vec<Kind> = known.by_ref().filter(matching).map(|flag| flag.kind).collect();
        kinds.iter().any(|kind| *kind != Kind::Switch)
            && (ambiguous != Kind::Switch || !kinds.contains(&Kind::Switch))
    };
    let mut position = 0;
    std::iter::from_fn(move || {
        loop {
            let argument = arguments.get(position).filter(|argument| *argument != "--")?;
            position += 1;
            match Argument::split(argument) {
                Argument::Word => return Some(position - 1),
                Argument::Flag { name, value: None, dashes } if takes_value(name, dashes) => position += 1,
                Argument::Flag { .. } => {}
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::{GROUPS, Program, Resolved};
    use crate::command::catalog;

    fn found(text: &str) -> String {
        let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        match catalog(Program::Etcdctl).find(&words) {
            Ok(Resolved::Command(command, rest)) => format!("{}: {}", command.name, rest.join(" ")),
            Ok(Resolved::Group(name)) => format!("group {name}"),
            Ok(Resolved::Nothing) => "nothing".to_owned(),
            Err(failure) => failure.text,
        }
    }

    #[test]
    fn a_command_is_found_wherever_its_flags_are() {
        for (text, name) in [
            ("get a b", "get: a b"),
            ("--endpoints x:1 -w json get a --prefix", "get: --endpoints x:1 -w json a --prefix"),
            ("--debug member --hex list", "member list: --debug --hex"),
            ("role grant-permission r read k", "role grant-permission: r read k"),
            ("--prefix del k", "del: --prefix k"),
            ("--prefix a make-mirror b:1", "make-mirror: --prefix a b:1"),
            ("--prefix get make", "get: --prefix make"),
            ("put -- -a get", "put: -- -a get"),
            ("lock l -- member list", "lock: l -- member list"),
            ("--lease 7 put k v", "put: --lease 7 k v"),
            ("user", "group user"),
            ("--hex", "nothing"),
            // Shortened names, which etcdctl accepts too.
            ("compact 4", "compaction: 4"),
            ("mem l", "member list: "),
            ("end he", "endpoint health: "),
        ] {
            assert_eq!(found(text), name, "{text}");
        }
    }

    #[test]
    fn an_unknown_word_gets_suggestions() {
        assert_eq!(
            found("gett a"),
            "unknown command \"gett\" for \"etcdctl\"\n\nDid you mean this?\n\tget\n\nRun 'etcdctl --help' for usage."
        );
        assert_eq!(
            found("user nonsense"),
            "unknown command \"nonsense\" for \"etcdctl user\"\nRun 'etcdctl user --help' for usage."
        );
        assert!(found("co a").contains("\tcompaction\n\tcompletion\n"));
    }

    /// Names are unique, and no flag of a command hides a global one.
    #[test]
    fn names_and_flags_are_unique() {
        for program in [Program::Etcdctl, Program::Etcdutl].map(catalog) {
            let commands = program.commands();
            assert!(commands.windows(2).all(|pair| pair[0].name < pair[1].name));
            for command in &commands {
                let known = || program.flags().iter().chain(command.flags);
                let mut names: Vec<&str> = known().map(|flag| flag.name).collect();
                let mut letters: Vec<char> = known().filter_map(|flag| flag.short).collect();
                let count = (names.len(), letters.len());
                names.sort_unstable();
                names.dedup();
                letters.sort_unstable();
                letters.dedup();
                assert_eq!((names.len(), letters.len()), count, "{}", command.name);
                assert!(!command.about.is_empty() && !command.example.is_empty(), "{}", command.name);
                if let Some((group, _)) = command.name.split_once(' ') {
                    assert!(GROUPS.iter().any(|(name, _)| *name == group), "{group}");
                    assert!(commands.iter().all(|command| command.name != group), "{group}");
                }
            }
        }
    }
}
