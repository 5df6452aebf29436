//! `binnacle manual FOLDER`: writes the manual pages, made from the same texts as `--help`.
//!
//! A command whose flags are those of a replaced program gets what that program prints with `--help`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use clap_mangen::Man;

use crate::cli::build_command;

/// Width of the texts of replaced programs. `man` does not wrap them.
const COLUMNS: &str = "76";

pub(crate) fn write(folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let mut program = build_command().disable_help_subcommand(true);
    program.build();
    for command in program.get_subcommands().filter(|command| !command.is_hide_set()) {
        let is_replaced = command.is_disable_help_flag_set();
        let flags = if is_replaced { Some(help(command.get_name())?) } else { None };
        save(folder, &Man::new(command.clone()).manual("Binnacle"), flags.as_deref())?;
    }
    save(folder, &Man::new(program).manual("Binnacle"), None)
}

/// `flags` are what a replaced program says about them.
fn save(folder: &Path, page: &Man, flags: Option<&str>) -> Result<()> {
    let mut text = Vec::new();
    match flags {
        None => page.render(&mut text)?,
        Some(flags) => {
            page.render_title(&mut text)?;
            page.render_name_section(&mut text)?;
            page.render_synopsis_section(&mut text)?;
            page.render_description_section(&mut text)?;
            page.render_extra_section(&mut text)?;
            text.extend(format!(".SH FLAGS\n.nf\n{}.fi\n", escaped(flags)).bytes());
        }
    }
    let path = folder.join(page.get_filename());
    fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// What a replaced program prints about its flags.
fn help(command: &str) -> Result<String> {
    let program = std::env::current_exe().context("cannot find the running program")?;
    let output = Command::new(program).args([command, "--help"]).env("COLUMNS", COLUMNS).output()?;
    let text = if output.stdout.is_empty() { output.stderr } else { output.stdout };
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Lines that roff prints as they are.
fn escaped(text: &str) -> String {
    let line = |line: &str| {
        let start = if line.starts_with(['.', '\'']) { r"\&" } else { "" };
        format!("{start}{}\n", line.replace('\\', r"\e").replace('-', r"\-"))
    };
    text.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn lines_with_a_meaning_to_roff_are_text() {
        assert_eq!(super::escaped(".x -a\n'b\\c\n  .d"), "\\&.x \\-a\n\\&'b\\ec\n  .d\n");
    }
}
