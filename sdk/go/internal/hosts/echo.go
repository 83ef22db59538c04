package hosts

import (
	"net/http"
	"slices"
	"strings"

	"oncegate/internal/core"
)

const (
	echoModule = "github.com/labstack/echo"
	echoServer = ".(*Echo).ServeHTTP"
)

// EchoAdapter is the handler of onceecho, which needs no correction.
type EchoAdapter interface{ ObservesEchoChain() }

// EchoResponse is the part of echo.Response that announces a response.
type EchoResponse interface{ Before(func()) }

// MayContinueEchoChain reports whether echo is the caller, and its handlers may still follow.
func MayContinueEchoChain(w http.ResponseWriter) bool {
	for {
		if _, isOfEcho := w.(EchoResponse); isOfEcho {
			return !CurrentStack().hasClosureOf("WrapHandler")
		}
		wrapper, isWrapper := w.(interface{ Unwrap() http.ResponseWriter })
		if !isWrapper {
			return false
		}
		w = wrapper.Unwrap()
	}
}

// HasWrapMiddleware reports whether that adapter of echo may be running, even outside a request.
func (s CallStack) HasWrapMiddleware() bool {
	return s.hasClosureOf("WrapMiddleware") || slices.ContainsFunc(s, func(name string) bool {
		return strings.HasPrefix(name, echoModule) && strings.HasSuffix(name, ".WrapMiddleware")
	})
}

// InEchoAdapter tells whether echo.WrapMiddleware is mounting a handler. It does so anew inside
// each request. Other code that does the same may be that adapter under another name.
func (s CallStack) InEchoAdapter() core.Answer {
	isInEcho := slices.ContainsFunc(s, func(name string) bool {
		return strings.HasPrefix(name, echoModule) && strings.HasSuffix(name, echoServer)
	})
	isKnownVersion := s.Has(echoModule+"/v4"+echoServer, echoModule+"/v5"+echoServer)

	switch {
	case !isInEcho:
		return core.No
	case isKnownVersion && s.hasClosureOf("WrapMiddleware"):
		return core.Yes
	case s.hasClosureOf("WrapHandler"):
		return core.No // echo's chain has ended, so no handler of echo can follow.
	}
	return core.Unknown
}

// Inlining changes the package in a closure's name, but keeps the name of its function.
func (s CallStack) hasClosureOf(function string) bool {
	return slices.ContainsFunc(s, func(name string) bool {
		return strings.Contains(name, "."+function+".")
	})
}
