// Package core implements the journal contract, which sdk/docs/contract.md explains. It
// depends only on the standard library, and asks its [Host] about everything else.
//
// The package oncegate documents the names that it wraps.
package core

import (
	"context"
	"database/sql"
	"reflect"
)

// Answer is a host's reply to a question. A host that cannot tell says so, and only this file
// decides what that means.
type Answer int

// The answers.
const (
	Unknown Answer = iota
	Yes
	No
)

// Host knows the frameworks, drivers and ORMs around a handler.
type Host interface {
	// Owns tells whether ctx belongs to the request or job for which this goroutine works.
	Owns(ctx context.Context) Answer
	// Wrote tells whether a statement that an adapter has announced is a write of a call's work.
	Wrote(statement string) Answer
	// TimedOut tells whether this error, apart from its causes, is a timeout.
	TimedOut(err error) Answer
	// Failed tells whether the response that is beginning on this goroutine stands in for a handler
	// that has failed. Unless the answer is No, the error gives the reason.
	Failed(handler *HandlerState, status int) (Answer, error)

	// RequestContext returns the context that a framework hides behind its own, or nil.
	RequestContext(ctx context.Context) context.Context
	// Driver describes the driver of a pool.
	Driver(db *sql.DB) Driver

	Goroutines
	Models
}

// Goroutines finds a step's work where a context does not lead to it.
type Goroutines interface {
	// RunWork does the work of any step.
	RunWork(work func())
	// RunNestedWork does the work of a call inside a transaction step.
	RunNestedWork(work func())
	// RunGuardedWork does work that may write only in its transaction, and reports whether it has
	// tried to write elsewhere.
	RunGuardedWork(work func()) (strayed Answer)
	// Place describes what this goroutine is doing.
	Place() Place
}

// Place is where a goroutine stands.
type Place struct {
	// Depth counts the steps whose work is running on it.
	Depth int
	// IsInTransaction is set if a library is running it in a transaction that is no step.
	IsInTransaction bool
}

// Models recognizes the results that are not plain data.
type Models interface {
	// ModelIn returns the type of such a value inside a result, or nil.
	ModelIn(result reflect.Type) reflect.Type
	// SaveKeys adds the keys that JSON hides to the encoded result, which a pointer leads to.
	SaveKeys(pointer any, encoded []byte) ([]byte, error)
	// RestoreKeys sets the keys that SaveKeys has stored. Older results have none.
	RestoreKeys(pointer any, encoded []byte)
}

// Driver is what differs between the drivers of database/sql. The zero value is safe for any.
type Driver struct {
	// ReportsRollbacks is set if it checks the command tag of a COMMIT in PostgreSQL.
	ReportsRollbacks bool
	// NeedsLiterals is set if a statement with parameters would take two round trips to PostgreSQL,
	// for which a pooler may choose different connections.
	NeedsLiterals bool
}

var host Host

// Install sets the host of the process, before any other function is used.
func Install(h Host) { host = h }

// mayHaveLostRequest decides on Owns. Once the process has received a journal, a goroutine that
// names no request may be working for one.
func mayHaveLostRequest(owns Answer) bool {
	return owns == No || owns == Unknown && servesJournals.Load()
}

// countsAsWrite decides on Wrote and RunGuardedWork. A replay would silently drop a write that was
// overlooked, or repeat it.
func countsAsWrite(wrote Answer) bool { return wrote != No }

// countsAsTimeout decides on TimedOut. A rule that selects only timeouts overrides a doubt, and a
// certain answer too unless the journal is required.
func countsAsTimeout(timedOut Answer, isNamed, isRequired bool) bool {
	if isNamed {
		return timedOut == Yes && isRequired
	}
	return timedOut != No
}

// countsAsFailure decides on Failed. A framework's success may hide a handler's panic.
func countsAsFailure(failed Answer) bool { return failed != No }
