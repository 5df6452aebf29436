//! Compresses descriptions.txt, and sets `OPENAPI_SOURCES` to a hash of all inputs of the documents of built-in kinds.

use std::error::Error;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::path::Path;
use std::{env, fs};

use flate2::{Compression, write::GzEncoder};

const DESCRIPTIONS: &str = "descriptions.txt";
const SOURCES: &[&str] = &[
    DESCRIPTIONS,
    "src",
    "../apimachinery/schema",
    "../apimachinery/src/kinds/rows.rs",
    "../apimachinery/src/kinds/rows",
];

fn main() -> Result<(), Box<dyn Error>> {
    let mut packed = GzEncoder::new(Vec::new(), Compression::best());
    packed.write_all(&fs::read(DESCRIPTIONS)?)?;
    fs::write(Path::new(&env::var("OUT_DIR")?).join("descriptions.gz"), packed.finish()?)?;

    let mut hasher = DefaultHasher::new();
    for source in SOURCES {
        println!("cargo::rerun-if-changed={source}");
        hash(Path::new(source), &mut hasher)?;
    }
    println!("cargo::rustc-env=OPENAPI_SOURCES={:016X}", hasher.finish());
    Ok(())
}

fn hash(path: &Path, hasher: &mut DefaultHasher) -> Result<(), Box<dyn Error>> {
    if !path.is_dir() {
        fs::read(path)?.hash(hasher);
        return Ok(());
    }
    let mut entries =
        fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    entries.sort();
    entries.iter().try_for_each(|entry| hash(entry, hasher))
}
