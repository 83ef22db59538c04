package oncegate

import (
	"oncegate/internal/core"
	"oncegate/internal/hosts"
)

// The journal has two floors, and imports point downwards, from internal/hosts to internal/core.
// This package joins them, and shares the core's errors and JSON.

func init() { core.Install(hosts.All{}) }

type object = core.Object

func errorf(kind Kind, format string, args ...any) error {
	return core.Errorf(kind, format, args...)
}

func details(err error) *Error { return core.Details(err) }
