package hosts

import (
	"net/http"
	"slices"
	"strings"
)

// mayContinueEchoChain reports whether echo is the caller, and its handlers may still follow.
func mayContinueEchoChain(w http.ResponseWriter) bool {
	for {
		if _, isOfEcho := w.(interface{ Before(func()) }); isOfEcho {
			return !CurrentStack().hasClosureOf("WrapHandler")
		}
		wrapper, isWrapper := w.(interface{ Unwrap() http.ResponseWriter })
		if !isWrapper {
			return false
		}
		w = wrapper.Unwrap()
	}
}

// Inlining changes the package in a closure's name, but keeps the name of its function.
func (s CallStack) hasClosureOf(function string) bool {
	return slices.ContainsFunc(s, func(name string) bool {
		return strings.Contains(name, "."+function+".")
	})
}
