"""Renews the manual's figures: runs measurements, saves their results and rewrites the tables.

Without a name, it only rewrites the tables from bench/results. It skips what the same builds have
already measured, so delete a result's file to repeat it.
"""

import argparse
import os
import sys
from pathlib import Path

import pages
import runner
from measurements import MEASUREMENTS, ON_DEBUG

# Only a debug build contains this warning of src/telemetry/build.rs.
DEBUG_WARNING = b"this build is not optimized"


def program(name: str) -> Path:
    if not (Path(name).is_file() and os.access(name, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{name} is not a program")
    return Path(name).resolve()


def binary(name: str) -> Path:
    if DEBUG_WARNING in program(name).read_bytes():
        raise argparse.ArgumentTypeError(f"{name} is a debug build")
    return Path(name).resolve()


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("python3 bench/figures/renew.py", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help=f"all, or some of {', '.join(MEASUREMENTS)}")
    add("--release", type=binary, help="the binary of cargo build --release")
    add("--debug", type=program, help=f"replaces --release for {', '.join(ON_DEBUG)}")
    add("--tuned", type=binary, help="the binary of scripts/optimize.sh, to compare as well")
    add("--previous", type=binary, help="the last release, to upgrade from and to compare with")
    add("--check", action="store_true", help="changes nothing, and fails if a table is out of date")

    options = parser.parse_intermixed_args()
    if options.names == ["all"]:
        options.names = list(MEASUREMENTS)
    for name in options.names:
        if name not in MEASUREMENTS:
            parser.error(f"there is no measurement {name}; see --help")
        if options.check:
            parser.error("--check takes no names")
        if options.debug and name not in ON_DEBUG:
            parser.error(f"{name} cannot run with --debug")
        if not (options.release or options.debug):
            parser.error(f"{name} needs --release")
        if "PREVIOUS" in MEASUREMENTS[name].command and not options.previous:
            parser.error(f"{name} needs --previous")
    return options


def main() -> None:
    options = parse_options()
    binaries = runner.Binaries(
        options.debug or options.release, options.tuned, options.previous, bool(options.debug)
    )
    errors = [error for name in options.names for error in runner.measure(name, binaries)]

    try:
        for page, text in pages.outdated().items():
            if options.check:
                errors.append(
                    f"{page.name} differs from bench/results; run python3 bench/figures/renew.py"
                )
            else:
                page.write_text(text)
    except ValueError as error:
        errors.append(str(error))

    if errors:
        sys.exit("\n".join(f"error: {error}" for error in errors))


if __name__ == "__main__":
    main()
