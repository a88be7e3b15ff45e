//! The build script: tells the linker to put the functions that a run calls next to each other.
//!
//! The kernel maps a program in blocks of 64 KiB or more. Without an order, a run touches most of these blocks, although it
//! needs a tenth of the code. `order.txt` lists the functions. If the list is out of date, dlock only starts more slowly.

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const ORDER: &str = "src/link/order.txt";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={ORDER}");
    // `mold -run` replaces the linker by means of this variable.
    println!("cargo::rerun-if-env-changed=LD_PRELOAD");
    if env::var("PROFILE")? != "release" {
        return Ok(());
    }
    let mut sections = String::new();
    for pattern in fs::read_to_string(ORDER)?.lines().filter(|line| !line.starts_with('#')) {
        writeln!(sections, "*(.text.{pattern} .text.unlikely.{pattern})")?;
    }
    let directory = PathBuf::from(env::var("OUT_DIR")?);
    let script = directory.join("order.ld");
    // The start files of the C library have the entry point.
    fs::write(&script, format!("SECTIONS {{ .text.run : {{\n*crt*.o(.text)\n{sections}}} }} INSERT AFTER .text;\n"))?;
    let argument = format!("-T{}", script.display());
    if linker_accepts(&argument, &directory)? {
        println!("cargo::rustc-link-arg-bins={argument}");
    }
    Ok(())
}

/// Returns whether an empty program can be linked with `argument`. GNU ld and LLD know such scripts, gold and mold do not.
fn linker_accepts(argument: &str, directory: &Path) -> Result<bool, Box<dyn Error>> {
    let source = directory.join("empty.rs");
    fs::write(&source, "fn main() {}\n")?;
    let mut rustc = Command::new(env::var("RUSTC")?);
    rustc.arg(source).arg("--out-dir").arg(directory).arg("--target").arg(env::var("TARGET")?);
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.args(env::var("CARGO_ENCODED_RUSTFLAGS")?.split_terminator('\x1f'));
    Ok(rustc.arg(format!("-Clink-arg={argument}")).output()?.status.success())
}
