package oncegate

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"time"

	"oncegate/internal/core"
)

// An Option overrides one of the operation's settings, or sets the error policy.
type Option func(*job)

// WithLease overrides the operation's lease.
func WithLease(lease time.Duration) Option {
	return func(j *job) { j.content["lease"] = fmt.Sprintf("%dms", lease.Milliseconds()) }
}

// WithRetention shortens the operation's retention.
func WithRetention(retention time.Duration) Option {
	return func(j *job) { j.content["retention"] = fmt.Sprintf("%dms", retention.Milliseconds()) }
}

// WithFailClosed opts out of takeover.
func WithFailClosed() Option {
	return func(j *job) { j.content["on_unknown"] = "fail_closed" }
}

// WithSubAccount sets the values of the operation's scope_by fields.
func WithSubAccount(values ...string) Option {
	return func(j *job) { j.name["sub_account"] = values }
}

// WithErrorPolicy classifies the errors that the work did not mark itself. The policy returns
// [NothingSent] to release the key, a [FinalError] to store, or else its argument. It never sees
// the errors of nested runs.
func WithErrorPolicy(policy func(error) error) Option {
	return func(j *job) { j.policy = policy }
}

// WithJournal declares that the work keeps this journal, which an operation with
// journal = "required" demands. The work still calls [Journal.BeginWork].
func WithJournal(journal *Journal) Option {
	return func(j *job) { j.journal = journal }
}

// WithOutsideTransaction lets a run begin inside a transaction. It declares that the work writes
// nothing in that transaction, whose rollback would keep the stored result.
func WithOutsideTransaction() Option {
	return func(j *job) { j.isOutsideTransaction = true }
}

// Outcome is the result of a key.
type Outcome[T any] struct {
	Value T
	// Replayed is true if an earlier call ran the work.
	Replayed bool
}

// Run calls work at most once for key, and returns its result on the first run and on replays.
// The payload describes the work: the same key with another payload fails with [ErrKeyReused].
//
// Payload and result are encoded with [encoding/json]. The first caller also gets the decoded
// result, so it sees what a replay would. If the work succeeded but its result was not stored, Run
// returns both the result and an error.
//
// A result that JSON cannot hold leaves the outcome unknown, and is returned with
// [ErrSerialization]. The type of a function, an iterator or a channel fails with [ErrRejected].
//
// An error or a panic of the work leaves the outcome unknown, unless the error is [NothingSent] or
// a [FinalError]. If ctx ends before the work starts, the key is released. Once the work has
// started, its outcome is reported regardless of ctx.
func Run[K Key, T any](
	ctx context.Context, client *Client, operation string, key K, payload any,
	work func(context.Context, *Grant) (T, error), options ...Option,
) (T, error) {
	outcome, err := Execute(ctx, client, operation, key, payload, work, options...)
	return outcome.Value, err
}

// Execute is like [Run], and also tells whether the result was replayed.
func Execute[K Key, T any](
	ctx context.Context, client *Client, operation string, key K, payload any,
	work func(context.Context, *Grant) (T, error), options ...Option,
) (Outcome[T], error) {
	if kind := reflect.TypeFor[T](); core.IsDeferredType(kind) {
		const advice = "work that may not have happened; finish it, and return its result"
		return Outcome[T]{}, errorf(ErrRejected, "the result type %s is "+advice, kind)
	}
	j := newJob(client.protocol, operation, options)
	if err := client.checkPlace(ctx, j); err != nil {
		return Outcome[T]{}, err
	}
	ctx, end, err := client.protocol.inFlight.begin(ctx)
	if err != nil {
		return Outcome[T]{}, err
	}
	defer end()

	ctx, slot := core.NewWorkerSlot(ctx, j.journal.core())
	held, decided, err := j.begin(ctx, keyText(key), payload)
	if err != nil {
		return Outcome[T]{}, err
	}
	if held == nil {
		value, err := replay[T](decided)
		return Outcome[T]{value, true}, err
	}
	held.grant.slot = slot
	slot.Grant(held.grant.Context(), decided.Journal)
	isClassified := false
	defer func() {
		if held.close(); !isClassified {
			held.reportUnknown()
		}
	}()
	value, err := work(ctx, held.grant)
	if err != nil {
		err = core.Classify(err, j.policy)
		held.grant.slot.Blame(err)
		isClassified = true
		return Outcome[T]{}, fail(held, err)
	}
	// Marshalers with pointer receivers need an addressable value.
	encoded, err := core.Marshal("result", &value)
	if err != nil {
		held.grant.slot.Blame(err)
		return Outcome[T]{Value: value}, errorf(ErrSerialization, "the outcome is unknown: %w", err)
	}
	if err := held.finishAttempt(http.StatusOK); err != nil {
		return Outcome[T]{}, err
	}
	value, err = store(held, value, encoded)
	isClassified = true
	return Outcome[T]{Value: value}, err
}

// checkPlace refuses a run inside a transaction that its work cannot commit.
func (c *Client) checkPlace(ctx context.Context, j *job) error {
	if c.http == nil || j.isOutsideTransaction || !core.IsInTransaction(ctx) {
		return nil
	}
	return errorf(ErrRejected, "the operation %q runs inside a transaction, whose rollback would "+
		"undo the work's writes but keep its stored result; let the work commit its own "+
		"transaction, or pass WithOutsideTransaction if it writes nothing in this one",
		j.name["operation"])
}

// job is a claim for a function call.
type job struct {
	claim
	policy  func(error) error
	journal *Journal

	isOutsideTransaction bool
}

func newJob(p protocol, operation string, options []Option) *job {
	j := &job{claim: claim{protocol: p, name: object{"operation": operation}, content: object{}}}
	for _, option := range options {
		option(j)
	}
	return j
}

func (j *job) begin(ctx context.Context, key string, payload any) (*lease, decision, error) {
	if _, err := core.Marshal("name", j.name); err != nil {
		return nil, decision{}, errorf(ErrRejected, "invalid operation or sub-account: %w", err)
	}
	encoded, err := core.Marshal("payload", payload)
	if err != nil {
		return nil, decision{}, errorf(ErrRejected, "invalid payload: %w", err)
	}
	j.content["payload"] = encoded
	j.journal.declareIn(ctx, j.claim)
	forms, err := keyForms(key)
	for _, form := range forms {
		c := j.claim
		c.name = c.name.With(object{"key": form})
		held, decided, failure := c.acquire(ctx)
		if err = failure; details(err).Code != "key-malformed" {
			return held, decided, err
		}
	}
	return nil, decision{}, err
}

func replay[T any](decided decision) (value T, err error) {
	if decided.Response == nil {
		return value, errorf(ErrNotReplayable, "the work already ran, but has no stored result")
	}
	body := decided.Response.Body
	if err := core.StoredError(body, true); err != nil || len(body) == 0 {
		return value, err
	}
	var decoded T
	if err := core.Unmarshal(body, &decoded); err != nil {
		return value, errorf(ErrNotReplayable, "the stored result cannot be decoded: %w", err)
	}
	return decoded, nil
}

// store completes the key, without the result if that is too large.
func store[T any](held *lease, value T, encoded json.RawMessage) (T, error) {
	if err := complete(held, object{"json": encoded}); err != nil {
		return value, err
	}
	var decoded T
	if err := core.Unmarshal(encoded, &decoded); err != nil {
		return value, errorf(ErrNotReplayable, "the work's result cannot be decoded: %w", err)
	}
	return decoded, nil
}

// fail reports an error of the work, and returns the error for the caller.
func fail(held *lease, err error) error {
	switch mark := core.Marked(err).(type) {
	case *core.Unsent:
		if !held.grant.slot.Seal() { // Otherwise a step may have had an effect.
			held.release()
			return core.Wrap(ErrNothingSent, err)
		}
	case *FinalError:
		if err = held.finishAttempt(http.StatusBadRequest); err != nil {
			break
		}
		outcome := func(body []byte) object {
			headers := headerLines{{"content-type", core.FinalErrorType}}
			return object{"response": response{http.StatusOK, headers, body}}
		}
		full, short := core.Bodies(mark)
		if failure := complete(held, outcome(full), outcome(short)); failure != nil {
			return failure
		}
		return core.StoredError(full, false)
	}
	held.reportUnknown()
	return core.Wrap(ErrWork, err)
}

// complete stores the first outcome that is small enough, or else none.
func complete(held *lease, outcomes ...object) (err error) {
	omitted := object{"response": object{"status": http.StatusOK, "body_omitted": true}}
	for _, outcome := range append(outcomes, omitted) {
		if _, err = held.report("/complete", outcome); details(err).Code != "body-too-large" {
			break
		}
	}
	if err == nil || details(err).Kind == ErrLeaseLost {
		return err
	}
	// A copy, so that it is not also an ErrUnavailable, which promises that the work did not run.
	failure := *details(err)
	failure.Kind = ErrNotRecorded
	return &failure
}
