"""An example of a case that brings its own application."""
