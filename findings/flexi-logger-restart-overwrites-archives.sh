#!/bin/sh
# flexi_logger 0.31.10, Rust 1.95, Linux.
#
# Expected: with Cleanup::KeepCompressedFiles(100) and about ten files, every line is kept.
# Observed: with Naming::Numbers, a restart numbers the files from 0 again, and overwrites the archives of the first run.
# With Naming::NumbersDirect, all lines stay.
# Output: of the first run's 22 lines, 7 are left with Numbers, and 22 with NumbersDirect
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name writer
cargo add --quiet flexi_logger@=0.31.10 --no-default-features --features compress
cargo add --quiet log@0.4

cat >src/main.rs <<'RUST'
use flexi_logger::{Cleanup, Criterion, FileSpec, Logger, Naming};

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let naming = if args[1] == "direct" { Naming::NumbersDirect } else { Naming::Numbers };
    let _logger = Logger::try_with_str("info")
        .unwrap()
        .log_to_file(FileSpec::default().directory(&args[1]))
        .append()
        .rotate(Criterion::Size(500), naming, Cleanup::KeepCompressedFiles(100))
        .cleanup_in_background_thread(false)
        .start()
        .unwrap();
    for line in 0..22 {
        log::info!("{} {line:90}", args[2]);
    }
}
RUST
kept() {
  cargo run --quiet "$1" first
  [ "$(zcat -f "$1"/* | grep -c first)" = 22 ]
  cargo run --quiet "$1" second
  zcat -f "$1"/* | grep first | wc -l
}
numbers=$(kept numbers)
direct=$(kept direct)
echo "of the first run's 22 lines, $numbers are left with Numbers, and $direct with NumbersDirect"
[ "$numbers" -lt 22 ] && [ "$direct" = 22 ]
