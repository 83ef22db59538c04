package oncegate

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"oncegate/internal/core"
)

// Kind classifies an [Error]. Test for one with [errors.Is].
type Kind = core.Kind

const (
	// ErrInProgress means that another worker holds the key. The [Error] says when to retry.
	ErrInProgress Kind = core.ErrInProgress
	// ErrUnavailable means that the key was not claimed in time, or that the client is closed.
	// The work was not called.
	ErrUnavailable Kind = core.ErrUnavailable
	// ErrKeyReused means that the key was already used with another payload or operation.
	ErrKeyReused Kind = core.ErrKeyReused
	// ErrIndeterminate means that an earlier attempt may have run, so the key must be resolved.
	ErrIndeterminate Kind = core.ErrIndeterminate
	// ErrNotReplayable means that the work ran, but its result is too large or cannot be decoded.
	ErrNotReplayable Kind = core.ErrNotReplayable
	// ErrSerialization means that JSON cannot hold the work's result, so its outcome is unknown.
	ErrSerialization Kind = core.ErrSerialization
	// ErrLeaseLost means that the grant ended. Another attempt or an operator may have the key.
	ErrLeaseLost Kind = core.ErrLeaseLost
	// ErrNotRecorded means that the work ran, but the cluster did not confirm storing its result.
	ErrNotRecorded Kind = core.ErrNotRecorded
	// ErrRejected means that an argument, the API key or the place of the call is invalid.
	ErrRejected Kind = core.ErrRejected
	// ErrNothingSent means that the work failed with [NothingSent]. The key can run again.
	ErrNothingSent Kind = core.ErrNothingSent
	// ErrFinal means that the work failed, now or earlier, with the wrapped [FinalError].
	ErrFinal Kind = core.ErrFinal
	// ErrWork means that the work failed in another way, so its outcome is unknown.
	ErrWork Kind = core.ErrWork
	// ErrBlocked means that continuing could repeat an effect. It wraps a [BlockedError].
	ErrBlocked Kind = core.ErrBlocked
	// ErrSuperseded means that another attempt or an operator has taken the journal.
	ErrSuperseded Kind = core.ErrSuperseded
	// ErrJournal means that a [Journal] was misused, or that its database failed.
	ErrJournal Kind = core.ErrJournal
)

// Error is the type of every error that this package returns. It wraps the work's error, if any,
// and [errors.Is] matches its Kind. It has these fields:
//
//	Kind       Kind
//	Code       string          // The server's error code, if it sent one.
//	RetryAfter time.Duration   // How long the server asked to wait, or zero.
//	Problem    json.RawMessage // The server's error document, if it sent one.
type Error = core.Error

// FinalError is a failure that is stored, such as a declined card. If the work returns one, this
// run and every replay fail with it. It has these fields:
//
//	Type     string // A short name, such as "CardDeclined".
//	Message  string
//	Data     any    // This is optional, and is stored as JSON.
//	Replayed bool   // This is set if the call that returned the error did not run the work.
type FinalError = core.FinalError

// BlockedError is the cause of an [ErrBlocked]. It has this field:
//
//	Step string // This is empty if the attempt could not begin.
type BlockedError = core.BlockedError

// NothingSent marks an error of the work as having had no effect, which releases the key. Use it
// only if nothing can have taken effect, such as before the first request. A refused connection is
// no proof, because net/http may have been resending a request or following a redirect.
func NothingSent(err error) error { return core.NothingSent(err) }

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
	kind := cmp.Or(kindsByCode[problem.Code], fallback)
	failure := core.FromReply(kind, r.Status, fmt.Errorf("%s: %s", problem.Code, problem.Detail))
	failure.Code = problem.Code
	failure.RetryAfter = time.Duration(r.RetryAfter) * time.Second
	failure.Problem = r.Body
	return failure
}

// rejection is an error reply that the client produces itself.
func rejection(status int, code, detail string) reply {
	return reply{Status: status, Body: object{"code": code, "detail": detail}.Encode()}
}
