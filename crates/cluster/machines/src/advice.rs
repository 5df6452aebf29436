//! Commands for the operator of one member, as they are typed on its machine.
//!
//! Invariant: a command stands in backticks, works in any directory, and deletes nothing.

use std::path::Path;

use terminal::quoted_path;

use crate::folder;

#[derive(Clone, Copy)]
pub struct Advice<'a> {
    pub name: &'a str,
    /// The member's folder, if it is known.
    pub dir: Option<&'a Path>,
}

impl Advice<'_> {
    pub fn start(self) -> String {
        if self.is_packaged() { "`systemctl start binnacle`".to_owned() } else { self.command("up") }
    }

    pub fn start_with(self, flag: &str) -> String {
        if self.is_packaged() {
            return format!("put {flag} into OPTIONS in /etc/default/binnacle, then {}", self.start());
        }
        self.command(&format!("up {flag}"))
    }

    /// For a stopped member that is to get the data of the others.
    pub fn catch_up(self) -> String {
        format!("{}, then {}", self.reset(), self.start())
    }

    /// For a stopped machine that is no member.
    pub fn join(self) -> String {
        format!("{}, then the command that `binnacle member token` prints on a member", self.reset())
    }

    /// For a member that has to become another one.
    pub fn replace(self) -> String {
        format!("on another member `binnacle member remove {0}`; on {0} {1}", self.name, self.join())
    }

    /// Without `--yes`: the operator has to read what it may lose.
    pub fn recover(self) -> String {
        self.command("recover")
    }

    pub fn reset(self) -> String {
        self.command("member reset --yes")
    }

    /// For another machine, whose folder is not known unless the package has made it.
    pub fn elsewhere(self) -> Self {
        Advice { dir: self.dir.filter(|_| self.is_packaged()), ..self }
    }

    fn command(self, words: &str) -> String {
        match self.dir {
            Some(_) if self.is_packaged() => {
                format!("`runuser -u binnacle -- binnacle {words} --dir {}`", folder::PACKAGED)
            }
            Some(dir) => format!("`binnacle {words} --dir {}`", quoted_path(dir)),
            None => format!("`binnacle {words}`"),
        }
    }

    fn is_packaged(self) -> bool {
        self.dir == Some(Path::new(folder::PACKAGED))
    }
}
