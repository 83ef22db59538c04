package oncegate

import (
	"context"
	"database/sql"
	"reflect"

	"oncegate/internal/core"
	"oncegate/internal/hosts"
)

// Attempt is one execution of a request. Run its steps with [Call], [CallOnce] and [Transaction];
// independent ones may run on several goroutines. Once a step has failed with an error that is not
// final, the attempt starts no other and cannot finish.
type Attempt core.Attempt

func (a *Attempt) core() *core.Attempt { return (*core.Attempt)(a) }

// CurrentAttempt returns the attempt of the request or job from whose context ctx derives. Under
// journal = "always", and on a route that [Journal.Routes] or [Middleware.WithJournal] lists, its
// first use begins the attempt, so call it only after authentication. If a request has a journal
// whose attempt has not begun, or could not begin, every step fails.
//
// Outside requests and jobs, steps run unrecorded. Once the process has received a journal, they
// fail there instead, unless ctx is [Unrecorded].
func CurrentAttempt(ctx context.Context) *Attempt { return (*Attempt)(core.CurrentAttempt(ctx)) }

// Unrecorded declares that ctx serves no request, as in a scheduled task, so that the steps of
// [CurrentAttempt] may run unrecorded. It returns the context of a request or job unchanged.
func Unrecorded(ctx context.Context) context.Context { return core.Unrecorded(ctx) }

// FinalOn returns a view of the attempt whose steps record the selected errors, as they do any
// [FinalError]. Such a step fails with [ErrFinal] in every attempt, and the handler may run further
// steps and finish. Select only errors that prove that the step has had no effect.
func (a *Attempt) FinalOn(rules ...ErrorRule) *Attempt {
	own := make([]core.ErrorRule, len(rules))
	for i, rule := range rules {
		own[i] = rule.core
	}
	return (*Attempt)(a.core().FinalOn(own...))
}

// WithCalls returns a view of the attempt whose transaction steps may make calls in their work:
//
//	chargeID, err := oncegate.CallWith(ctx, "charge", pay, basket)
//
// After a rollback, the work runs again and those calls return their recorded results. The calls
// are recorded through the journal's pool, so the step needs another: see [Attempt.WithDB].
func (a *Attempt) WithCalls() *Attempt { return (*Attempt)(a.core().WithCalls()) }

// WithPayload returns a view of the attempt for a call inside a transaction step. The payload has
// the values on which the call depends, such as its amount. If the work computes others when it
// runs again, the request is blocked. Other steps ignore it.
func (a *Attempt) WithPayload(payload any) *Attempt {
	return (*Attempt)(a.core().WithPayload(payload))
}

// WithDB returns a view of the attempt whose [Transaction] steps use the application's own pool,
// which must lead to the journal's database. The options set the isolation level, and may be nil.
func (a *Attempt) WithDB(db *sql.DB, options *sql.TxOptions) *Attempt {
	return (*Attempt)(a.core().WithDB(db, options))
}

// ReportDetails adds the first 200 characters of each result and error message to what operators
// see of an unfinished request. The cluster stores them, so they must hold no secrets.
func (a *Attempt) ReportDetails() { a.core().ReportDetails() }

// StartOver declares that the request has left nothing behind, as after a decline whose reservation
// was freed. If oncegate then releases the response, the next request gets a new journal and new
// provider keys. It fails while a step is open or running, and a later step withdraws it.
func (a *Attempt) StartOver() error { return a.core().StartOver() }

// Finish ends the attempt, and returns the Idempotency-Journal header for a response with this
// status, or "" if the request has no journal. Only the callers of [Journal.BeginHeader] need it.
func (a *Attempt) Finish(status int) string { return a.core().Finish(status) }

// An ErrorRule selects errors for [Attempt.FinalOn]. A rule that panics selects nothing.
type ErrorRule struct{ core core.ErrorRule }

// ErrorIs selects a sentinel error, which [errors.Is] then finds in every attempt. The journal
// identifies it by its text.
func ErrorIs(target error) ErrorRule { return ErrorRule{core.ErrorIs(target)} }

// ErrorAs selects the errors of type E that isFinal accepts, or all of them if it is nil. Every
// attempt then gets a [FinalError] whose Type names the error's type, and nothing else of it. To
// keep a code or a message, use [ErrorPolicy].
func ErrorAs[E error](isFinal func(E) bool) ErrorRule {
	namesTimeout := func() bool { return hosts.IsTimeoutType(reflect.TypeFor[E]()) }
	return ErrorRule{core.ErrorAs(isFinal, namesTimeout)}
}

// ErrorPolicy selects the errors that a policy for [WithErrorPolicy] turns into a [FinalError].
func ErrorPolicy(policy func(error) error) ErrorRule { return ErrorRule{core.ErrorPolicy(policy)} }
