package oncegate

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// Kind classifies an [Error]. Test for one with [errors.Is].
type Kind string

func (k Kind) Error() string { return string(k) }

const (
	// ErrInProgress means that another worker holds the key. Retry after [Error.RetryAfter].
	ErrInProgress Kind = "in progress"
	// ErrUnavailable means that the key was not claimed in time. The work was not called.
	ErrUnavailable Kind = "unavailable"
	// ErrKeyReused means that the key was already used with another payload or operation.
	ErrKeyReused Kind = "key reused"
	// ErrIndeterminate means that an earlier attempt may have run, so the key must be resolved.
	ErrIndeterminate Kind = "indeterminate"
	// ErrNotReplayable means that the work ran, but its result is too large or cannot be converted.
	ErrNotReplayable Kind = "not replayable"
	// ErrLeaseLost means that the grant ended. Another attempt or an operator may have the key.
	ErrLeaseLost Kind = "lease lost"
	// ErrNotRecorded means that the work ran, but the cluster did not confirm storing its result.
	ErrNotRecorded Kind = "not recorded"
	// ErrRejected means that an argument or the API key is invalid.
	ErrRejected Kind = "rejected"
	// ErrNothingSent means that the work failed with [NothingSent]. The key can run again.
	ErrNothingSent Kind = "nothing sent"
	// ErrFinal means that the work failed, now or earlier, with the wrapped [FinalError].
	ErrFinal Kind = "final error"
	// ErrWork means that the work failed in another way, so its outcome is unknown.
	ErrWork Kind = "outcome unknown"
	// ErrBlocked means that continuing could repeat an effect. It wraps a [BlockedError].
	ErrBlocked Kind = "blocked"
	// ErrSuperseded means that another attempt or an operator has taken the journal.
	ErrSuperseded Kind = "superseded"
	// ErrJournal means that a [Journal] was misused, or that its database failed.
	ErrJournal Kind = "journal"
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

func errorf(kind Kind, format string, args ...any) error {
	return &Error{Kind: kind, cause: fmt.Errorf(format, args...)}
}

// details returns the outermost [Error] of err, or an empty one.
func details(err error) *Error {
	found := &Error{}
	errors.As(err, &found)
	return found
}

var kindsByCode = map[string]Kind{
	"key-in-progress":         ErrInProgress,
	"key-reused":              ErrKeyReused,
	"operation-mismatch":      ErrKeyReused,
	"outcome-indeterminate":   ErrIndeterminate,
	"response-not-replayable": ErrNotReplayable,
	"replay-redirect":         ErrNotReplayable,
	"stale-fence":             ErrLeaseLost,
}

// err returns the error that a reply describes, or nil if the call succeeded.
func (r reply) err() error {
	if r.Status < http.StatusMultipleChoices {
		return nil
	}
	var problem struct {
		Code, Detail string
		Retryable    bool
	}
	fallback := ErrRejected
	if json.Unmarshal(r.Body, &problem) != nil || problem.Retryable {
		fallback = ErrUnavailable
	}
	return &Error{
		Kind:       cmp.Or(kindsByCode[problem.Code], fallback),
		Code:       problem.Code,
		RetryAfter: time.Duration(r.RetryAfter) * time.Second,
		Problem:    r.Body,
		status:     r.Status,
		cause:      fmt.Errorf("%s: %s", problem.Code, problem.Detail),
	}
}

// rejection is an error reply that the client produces itself.
func rejection(status int, code, detail string) reply {
	return reply{Status: status, Body: object{"code": code, "detail": detail}.encode()}
}
