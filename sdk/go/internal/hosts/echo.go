package hosts

import (
	"slices"
	"strings"

	"oncegate/internal/core"
)

const (
	echoModule = "github.com/labstack/echo"
	echoServer = ".(*Echo).ServeHTTP"
)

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
