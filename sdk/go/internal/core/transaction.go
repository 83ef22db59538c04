package core

// The rules of a transaction step, whichever library carries its statements.

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"
)

const (
	defaultIdleTimeout = 10 * time.Second
	// idleTimeoutWithCalls allows for the time that a provider takes.
	idleTimeoutWithCalls = 2 * time.Minute
)

var (
	// errNotRecorded means that a step's last statement changed no row, so nothing was committed.
	errNotRecorded = errors.New("the transaction could not record its result")
	errEndedByWork = errors.New("the work has ended the step's transaction")
)

// txConnection carries one transaction.
type txConnection interface {
	// start runs the first statement, if there is one, and reports whether it found its row.
	start(ctx context.Context, first statement) (bool, error)
	// commit records the result and commits. It returns the kind with which the step is stored.
	commit(ctx context.Context) (kind string, err error)
	// rollback succeeds only if it has undone everything.
	rollback(ctx context.Context) error
}

type transaction struct {
	*step
	dialect   *dialect
	idle      time.Duration
	arguments Object
	// provesReads is set if PostgreSQL is asked whether the work has written anything.
	provesReads bool
	result      []byte
	// refusal is an error of the commit, or one of the work after a successful rollback.
	refusal error
}

// runTransaction runs a step. Its function carry calls execute, and then frees its connection.
func runTransaction[T any](
	ctx context.Context, attempt *Attempt, name string,
	carry func(context.Context, *transaction) error,
) (T, error) {
	s := &step{Attempt: attempt, name: name, kind: kindTransaction}
	return runStep[T](ctx, s, func(ctx context.Context) (outcome, error) {
		t := &transaction{step: s}
		if err := t.prepare(); err != nil {
			return outcome{}, err
		}
		if err := carry(ctx, t); err != nil {
			return t.conclude(ctx, err)
		}
		return outcome{result: t.result}, nil
	})
}

func (t *transaction) prepare() error {
	if t.request == nil {
		return nil
	}
	t.idle = cmp.Or(t.journal.IdleTimeout, defaultIdleTimeout)
	if t.idle < time.Millisecond {
		return Errorf(ErrJournal, "IdleTimeout must be at least a millisecond")
	}
	if t.hasCalls() {
		t.idle = max(t.idle, idleTimeoutWithCalls)
	}
	t.dialect = t.journal.pool().dialect.Load()
	mark, owner := fmt.Sprintf("%s %d %s", t.request.key, t.record.began, t.name), t.values["attempt"]
	if t.isGuarded() {
		// A mark that owns itself satisfies its foreign key, so the work may check constraints early.
		mark = fmt.Sprintf("%x", sha256.Sum256([]byte(mark)))
		owner = mark
	}
	t.arguments = t.parameters(Object{
		"idle_ms": fmt.Sprint(t.idle.Milliseconds()),
		"mark":    mark,
		"owner":   owner,
	})
	t.provesReads = t.dialect == postgres && !t.request.storesRejections && !t.hasEffects()
	return nil
}

// isGuarded reports whether a cursor makes PostgreSQL refuse a commit by the work.
func (t *transaction) isGuarded() bool { return t.hasCalls() && t.dialect == postgres }

func (t *transaction) hasEffects() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ledger.hasEffects()
}

// firstStatement takes the fence, or sets the mark of a step that takes its fence last.
func (t *transaction) firstStatement() statement {
	var first statement
	switch {
	case t.request == nil:
		return ""
	case t.hasCalls():
		first = sqlMark
	case !t.isFinished:
		first = t.startStatement()
	}
	if t.dialect == mysql {
		return first
	}
	return withLimit(first, t.provesReads)
}

// lastStatement records the result in PostgreSQL, and names its row "done".
func (t *transaction) lastStatement() statement {
	// One of the step's own calls may have made the proof needless.
	provesReads := t.provesReads && !t.hasEffects()
	if t.hasCalls() {
		return fenceAsDone(provesReads)
	}
	return recordAsDone(provesReads)
}

func (t *transaction) execute(
	ctx context.Context, conn txConnection, work func() ([]byte, error),
) error {
	hasStarted, err := conn.start(ctx, t.firstStatement())
	if err == nil && !hasStarted && t.hasCalls() {
		return t.blockAsCommitted()
	}
	if err := asHolder(hasStarted, err); err != nil {
		return err
	}
	if t.hasCalls() && t.dialect == mysql {
		// MySQL cannot refuse a commit by the work, so a superseded attempt must not get that far.
		if _, err := t.reload(ctx); err != nil {
			return err
		}
	}

	if t.reporter.isSent() {
		return t.startedLate()
	}

	t.result, err = work()
	unsettled := cmp.Or(t.endCalls(), t.foreignWrite())
	if err != nil || unsettled != nil {
		return t.undo(ctx, conn, err, unsettled)
	}
	if t.unrecordable != nil {
		return t.unrecordable
	}
	if err := t.checkCalls(false); err != nil {
		return err
	}
	if t.isFinished {
		return blocked(t.name, "new", "the request was rejected, but the step would now succeed")
	}

	if t.request != nil {
		t.arguments["result"] = string(t.result)
	}
	t.storedKind, err = conn.commit(ctx)
	return err
}

// undo rolls back. The application's rules see the work's error only if nothing else is wrong.
func (t *transaction) undo(ctx context.Context, conn txConnection, ofWork, other error) error {
	notUndone := conn.rollback(ctx)
	switch {
	case notUndone == errEndedByWork && t.hasCalls():
		return notUndone
	case other != nil:
		return other
	case notUndone == nil:
		t.refusal = ofWork
		t.isRolledBack = !isCancellation(ofWork) && !errors.Is(ofWork, ErrJournal) &&
			(Details(ofWork).Kind == "" || Details(ofWork).enclosing == t.step)
	}
	return t.failed(ofWork)
}

// conclude follows a failure, once the transaction has given up its connection and its locks.
func (t *transaction) conclude(ctx context.Context, err error) (outcome, error) {
	if err == errNotRecorded || err == errEndedByWork {
		return outcome{}, t.explain(ctx, err)
	}
	if t.hasCalls() && t.dialect == mysql && t.refusal != nil {
		if err := t.checkNoMarkIsLeft(ctx); err != nil {
			t.isRolledBack = false
			return outcome{}, err
		}
	}
	if t.hasCalls() && t.hasWorked && Details(err).Kind == ErrJournal {
		// PostgreSQL often finds a conflict only at the end, and has then rolled back.
		t.isConflict = sqlState(err) == serializationFailure
	}
	if t.refusal == nil {
		return outcome{}, err
	}

	final := t.finalForm(t.refusal)
	if final == nil {
		return outcome{}, err
	}
	if err := t.checkCalls(true); err != nil {
		t.isRolledBack = false
		return outcome{}, err
	}
	if t.isFinished {
		return outcome{}, t.raise(final)
	}
	stored, notStored := t.storeError(ctx, sqlStartWith, final)
	if lacksColumns(notStored) {
		return outcome{}, err
	}
	t.isRolledBack = false // The journal may now have the step.
	return stored, notStored
}

// explain tells an attempt that has lost its journal from work that has ended its transaction.
func (t *transaction) explain(ctx context.Context, err error) error {
	if !t.hasCalls() || t.request == nil {
		const advice = "step %q: %w; the work must not commit, roll back or ignore a deadlock"
		return Errorf(ErrJournal, advice, t.name, err)
	}
	if err == errNotRecorded {
		if _, err := t.reload(ctx); err != nil {
			return err
		}
		if t.checkLocation(ctx) != nil {
			return asHolder(false, nil)
		}
	}
	return t.blockAsCommitted()
}

// checkNoMarkIsLeft finds a commit by the work, which MySQL cannot refuse.
func (t *transaction) checkNoMarkIsLeft(ctx context.Context) error {
	var marks int
	if err := t.journal.pool().scan(ctx, sqlCountMarks, t.arguments, &marks); marks == 0 {
		return err
	}
	return t.blockAsCommitted()
}

func (t *transaction) blockAsCommitted() error {
	const reason = "its work has ended the transaction, so some of its writes may be committed"
	return blocked(t.name, "committed", reason)
}
