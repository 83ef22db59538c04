#!/usr/bin/env python3
"""The former name of `bench/run.sh fairness`. Its first argument is the binary."""

import os
import sys
from pathlib import Path

run = Path(__file__).resolve().parents[1] / "bench/run.sh"
arguments = sys.argv[1:]
if arguments and not arguments[0].startswith("-"):
    arguments.insert(0, "--binary")
os.execv(run, [str(run), "fairness", *arguments])
