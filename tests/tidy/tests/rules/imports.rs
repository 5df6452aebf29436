//! No import circle between the top-level modules of a crate in `crates/`.
//!
//! An arrow is a path that starts with `crate` or `super`, or in the root file with the name of a module, outside of
//! tests. A name that the root re-exports belongs to the module that it comes from. What the root defines counts as one
//! more module. Files are found by their `mod` lines, so those of `#[cfg(test)]` modules are never read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

use crate::{relative, report, root, tracked};

/// The module of the items that the root file defines.
const ROOT: &str = "(root)";

#[test]
fn the_modules_of_a_crate_import_each_other_in_no_circle() {
    let mut problems = Vec::new();
    for lib in tracked("/src/lib.rs").iter().filter(|path| path.starts_with(root().join("crates"))) {
        let lib = relative(lib);
        let name = lib.trim_end_matches("/src/lib.rs");
        let read = |file: &Path| fs::read_to_string(root().join(file)).ok();
        if let Some(circle) = shortest_circle(Path::new(&lib), &read) {
            problems.push(format!("{name} has a circle:\n  {}", circle.join("\n  ")));
        }
    }
    report(&problems);
}

type Read<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// One line for each arrow of a shortest circle in the crate whose root file is `lib`.
fn shortest_circle(lib: &Path, read: Read<'_>) -> Option<Vec<String>> {
    let mut found = Crate::default();
    found.scan(lib, &tokens(&read(lib).unwrap()), &[], lib.parent().unwrap(), read);
    let arrows = found.arrows();
    let circle = arrows.keys().filter_map(|start| circle_through(&arrows, start)).min_by_key(Vec::len)?;
    let line = |pair: &[&str]| format!("{} -> {} at {}", pair[0], pair[1], arrows[pair[0]][pair[1]]);
    Some(circle.windows(2).map(line).collect())
}

/// For each module, the modules that it uses, with the place of the first use.
type Arrows<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a str>>;

/// A shortest way from `start` back to it, with `start` at both ends.
fn circle_through<'a>(arrows: &Arrows<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let mut seen = BTreeSet::new();
    let mut ways = VecDeque::from([vec![start]]);
    while let Some(way) = ways.pop_front() {
        for &next in arrows.get(way[way.len() - 1]).into_iter().flat_map(BTreeMap::keys) {
            let longer = [&way[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }
            if seen.insert(next) {
                ways.push_back(longer);
            }
        }
    }
    None
}

#[derive(Default)]
struct Crate {
    modules: BTreeSet<String>,
    /// Names that `use` brings into the root, with the first segment of their path.
    imported: BTreeMap<String, String>,
    /// Items that the root defines.
    defined: BTreeSet<String>,
    /// Modules of which the root imports `*`: they own the names that nothing else explains.
    globbed: Vec<String>,
    /// A top-level module, the name that it looks up in the root, and the place.
    uses: Vec<(String, String, String)>,
}

impl Crate {
    /// Reads the body of the module `module`, whose child modules have their files in `folder`.
    fn scan(&mut self, file: &Path, code: &[Token], module: &[String], folder: &Path, read: Read<'_>) {
        let mut path_attribute: Option<PathBuf> = None;
        let mut at = 0;
        while at < code.len() {
            let ahead: Vec<&str> = code[at..].iter().take(7).map(|token| token.text.as_str()).collect();
            let place = |line: usize| format!("{}:{line}", file.display());
            match ahead[..] {
                ["#", "[", "cfg", "(", "test", ")", ..] | ["#", "[", "cfg", "(", "all", "(", "test"] => {
                    at = end_of_item(code, at);
                }
                ["#", "[", "path", "=", name, ..] => {
                    path_attribute = Some(file.with_file_name(name.trim_matches('"')));
                    at += 5;
                }
                ["mod", name, next @ ("{" | ";"), ..] => {
                    if module.is_empty() {
                        self.modules.insert(name.to_owned());
                    }
                    let (child, below) = ([module, &[name.to_owned()]].concat(), folder.join(name));
                    let end = end_of_item(code, at);
                    if next == "{" {
                        self.scan(file, &code[at + 3..end - 1], &child, &below, read);
                    } else {
                        let file = path_attribute.take().unwrap_or_else(|| below.with_extension("rs"));
                        let text = read(&file).unwrap_or_else(|| panic!("{} is missing", file.display()));
                        self.scan(&file, &tokens(&text), &child, &below, read);
                    }
                    at = end;
                }
                ["use", ..] if module.is_empty() => {
                    at += 1;
                    for path in paths(code, &mut at, &[]) {
                        let first = path.segments.iter().find(|name| *name != "crate" && *name != "self");
                        let first = first.unwrap().clone();
                        match path.name.as_str() {
                            "*" => self.globbed.push(first),
                            _ => drop(self.imported.insert(path.name, first)),
                        }
                    }
                }
                [first, ..]
                    if is_word(first) && (module.is_empty() || first == "crate" || first == "super") =>
                {
                    let defines =
                        ["const", "enum", "fn", "static", "struct", "trait", "type"].contains(&first);
                    if module.is_empty() && defines {
                        self.defined.extend(ahead.get(1).map(|name| (*name).to_owned()));
                    }
                    for path in paths(code, &mut at, &[]) {
                        // A lone word in the root may be a variable with the name of a module.
                        let is_variable = path.segments.len() == 1 && first.starts_with(char::is_lowercase);
                        if let Some(name) = name_in_root(module, &path.segments).filter(|_| !is_variable) {
                            let user = module.first().map_or(ROOT, String::as_str);
                            self.uses.push((user.to_owned(), name.to_owned(), place(path.line)));
                        }
                    }
                }
                _ => at += 1,
            }
        }
    }

    fn arrows(&self) -> Arrows<'_> {
        let mut arrows = Arrows::new();
        for (user, name, place) in &self.uses {
            let owners: Vec<&str> = match self.imported.get(name) {
                _ if self.modules.contains(name) => vec![name],
                Some(first) => vec![first],
                None if self.defined.contains(name) => vec![ROOT],
                None if user == ROOT => Vec::new(),
                // `use super::*` takes whatever the root has.
                None if name == "*" => self.imported.values().map(String::as_str).chain([ROOT]).collect(),
                None => self.globbed.iter().map(String::as_str).collect(),
            };
            let ours = |owner: &&str| *owner == ROOT || self.modules.contains(*owner);
            for owner in owners.into_iter().filter(ours).filter(|owner| owner != user) {
                arrows.entry(user).or_default().entry(owner).or_insert(place);
            }
        }
        arrows
    }
}

/// The name that `segments`, written in `module`, looks up in the root of the crate.
fn name_in_root<'a>(module: &[String], segments: &'a [String]) -> Option<&'a str> {
    let up = segments.iter().take_while(|segment| *segment == "super").count();
    match segments[0].as_str() {
        "crate" => segments.get(1),
        _ if up == module.len() => segments.get(up),
        _ => None,
    }
    .map(String::as_str)
}

struct UsePath {
    segments: Vec<String>,
    /// The last segment, or the name after `as`.
    name: String,
    line: usize,
}

/// Reads the path or `use` tree at `at`, and moves `at` behind it.
fn paths(code: &[Token], at: &mut usize, prefix: &[String]) -> Vec<UsePath> {
    let text = |at: usize| code.get(at).map_or("", |token| token.text.as_str());
    let mut segments = prefix.to_vec();
    let line = code[*at].line;
    loop {
        *at += 1;
        match text(*at - 1) {
            "{" => break,
            "::" => continue,
            "self" if !segments.is_empty() => {}
            segment => segments.push(segment.to_owned()),
        }
        if text(*at) != "::" {
            let renamed = text(*at) == "as" && is_word(text(*at + 1));
            let name = if renamed { text(*at + 1).to_owned() } else { segments[segments.len() - 1].clone() };
            return vec![UsePath { segments, name, line }];
        }
    }
    let mut found = Vec::new();
    while text(*at) != "}" {
        found.extend(paths(code, at, &segments));
        *at += if text(*at) == "as" { 2 } else { 0 };
        *at += usize::from(text(*at) == ",");
    }
    *at += 1;
    found
}

/// The position behind the item, statement or field that starts at `start`.
fn end_of_item(code: &[Token], start: usize) -> usize {
    let (mut depth, mut is_item) = (0, false);
    for (at, token) in code.iter().enumerate().skip(start) {
        match token.text.as_str() {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" if depth == 0 => return at,
            "}" if depth == 1 => return at + 1,
            ")" | "]" | "}" => depth -= 1,
            "fn" | "impl" | "struct" | "enum" | "type" | "const" | "static" => is_item = true,
            ";" if depth == 0 => return at + 1,
            "," if depth == 0 && !is_item => return at + 1,
            _ => {}
        }
    }
    code.len()
}

/// A word, a literal, `::` or one other character.
struct Token {
    text: String,
    line: usize,
}

fn is_word(text: &str) -> bool {
    text.starts_with(in_word)
}

fn in_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// The tokens of a source file, without its comments.
fn tokens(source: &str) -> Vec<Token> {
    let (mut found, mut rest, mut line) = (Vec::new(), source, 1);
    while !rest.is_empty() {
        let (text, after) = rest.split_at(token_length(rest));
        if !text.trim().is_empty() && !text.starts_with("//") && !text.starts_with("/*") {
            found.push(Token { text: text.to_owned(), line });
        }
        line += text.matches('\n').count();
        rest = after;
    }
    found
}

fn token_length(rest: &str) -> usize {
    let through =
        |from: usize, end: &str| rest[from..].find(end).map_or(rest.len(), |at| from + at + end.len());
    let mut characters = rest.chars();
    match (characters.next().unwrap(), characters.next(), characters.next()) {
        ('/', Some('/'), _) => through(2, "\n"),
        ('/', Some('*'), _) => through(2, "*/"),
        (':', Some(':'), _) => 2,
        ('\'', Some('\\'), _) => through(3, "'"),
        ('\'', Some(character), Some('\'')) => 2 + character.len_utf8(),
        ('"', ..) => {
            let mut end = 1;
            while rest.as_bytes()[end] != b'"' {
                end += if rest.as_bytes()[end] == b'\\' { 2 } else { 1 };
            }
            end + 1
        }
        (first, ..) if in_word(first) => {
            let word = rest.find(|character| !in_word(character)).unwrap_or(rest.len());
            let hashes = rest[word..].bytes().take_while(|byte| *byte == b'#').count();
            let is_raw = ["r", "br", "cr"].contains(&&rest[..word]) && rest[word + hashes..].starts_with('"');
            if is_raw { through(word + hashes + 1, &format!("\"{}", "#".repeat(hashes))) } else { word }
        }
        (first, ..) => first.len_utf8(),
    }
}

fn circle_in(files: &[(&str, &str)]) -> Option<Vec<String>> {
    let read =
        |path: &Path| files.iter().find(|file| Path::new(file.0) == path).map(|file| file.1.to_owned());
    shortest_circle(Path::new("lib.rs"), &read)
}

#[test]
fn a_circle_is_found_through_groups_super_exports_and_the_root() {
    let circle = circle_in(&[
        ("lib.rs", "mod a; mod b; mod c;\npub use c::{Other as Exported};\npub fn start() { a::run() }"),
        ("a.rs", "use std::fmt;\nuse crate::{\n    a::{self as me, X},\n    b::Y,\n};"),
        ("b.rs", "mod below;"),
        ("b/below.rs", "fn f<'a>(_: &'a str) -> char { super::super::Exported::new('\"') }"),
        ("c.rs", "#[cfg(test)]\nuse std::fs;\nfn g() { crate::start() }"),
    ]);
    let arrows =
        ["(root) -> a at lib.rs:3", "a -> b at a.rs:4", "b -> c at b/below.rs:1", "c -> (root) at c.rs:3"];
    assert_eq!(circle.unwrap(), arrows);
}

#[test]
fn tests_comments_strings_and_siblings_make_no_arrow() {
    let b = r##"
        //! See [`crate::a`].
        pub(crate) const TEXTS: [&str; 2] = ["\" crate::a", r#"" crate::a"#]; /* crate::a */
        mod inner { use super::a; }
        #[cfg(test)]
        mod tests;
        #[cfg(test)]
        fn pair<A, B>() { crate::a::run() }
    "##;
    let mut files = [("lib.rs", "mod a; mod b;"), ("a.rs", "use crate::b;"), ("b.rs", b)];
    assert_eq!(circle_in(&files), None);
    files[2].1 = "mod inner { use super::super::a; }";
    assert_eq!(circle_in(&files).unwrap(), ["a -> b at a.rs:1", "b -> a at b.rs:1"]);
}
