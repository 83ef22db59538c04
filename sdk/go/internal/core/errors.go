package core

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

// Kind classifies an [Error]. Test for one with [errors.Is].
type Kind string

func (k Kind) Error() string { return string(k) }

const (
	ErrInProgress    Kind = "in progress"
	ErrUnavailable   Kind = "unavailable"
	ErrKeyReused     Kind = "key reused"
	ErrIndeterminate Kind = "indeterminate"
	ErrNotReplayable Kind = "not replayable"
	ErrSerialization Kind = "result is not JSON"
	ErrLeaseLost     Kind = "lease lost"
	ErrNotRecorded   Kind = "not recorded"
	ErrRejected      Kind = "rejected"
	ErrNothingSent   Kind = "nothing sent"
	ErrFinal         Kind = "final error"
	ErrWork          Kind = "outcome unknown"
	ErrBlocked       Kind = "blocked"
	ErrSuperseded    Kind = "superseded"
	ErrJournal       Kind = "journal"
)

// Error is the type of every error that this package returns. It wraps the work's error, if any.
type Error struct {
	Kind Kind
	// Code is the server's error code, if it sent one.
	Code string
	// RetryAfter is how long the server asked to wait, or zero.
	RetryAfter time.Duration
	// Problem is the server's error document, if it sent one.
	Problem json.RawMessage

	status int
	cause  error
	// isOfStep marks a step's final error or rejection, with which its worker may end.
	isOfStep bool
	// enclosing is the transaction step inside which a call has raised this final error.
	enclosing *step
}

func (e *Error) Error() string {
	if e.Kind == ErrWork && e.isOfStep {
		// A rejection, such as a decline inside a transaction, is known to have had no effect.
		return fmt.Sprintf("oncegate: rolled back: %v", e.cause)
	}
	return fmt.Sprintf("oncegate: %s: %v", e.Kind, e.cause)
}

// Is reports whether target is the error's [Kind].
func (e *Error) Is(target error) bool { return target == e.Kind }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.cause }

func Errorf(kind Kind, format string, args ...any) error {
	return &Error{Kind: kind, cause: fmt.Errorf(format, args...)}
}

// details returns the outermost [Error] of err, or an empty one.
func Details(err error) *Error {
	found := &Error{}
	errors.As(err, &found)
	return found
}

// Wrap returns an error of this kind, which unwraps to the cause.
func Wrap(kind Kind, cause error) error { return &Error{Kind: kind, cause: cause} }

// FromReply returns an error that remembers the HTTP status with which the server sent it.
func FromReply(kind Kind, status int, cause error) *Error {
	return &Error{Kind: kind, status: status, cause: cause}
}

// StatusOf returns the status that [FromReply] was given, or 0.
func StatusOf(err error) int { return Details(err).status }
