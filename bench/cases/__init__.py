"""Measurements on the rig. `bench/run.sh NAME` runs the module or package of that name."""
