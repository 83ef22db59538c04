package oncegate

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"time"
)

// Transaction is a step that commits its statements together with its result. The work must use
// only the given transaction, and must not commit it or roll it back.
func Transaction[T any](
	ctx context.Context, attempt *Attempt, name string,
	work func(context.Context, *sql.Tx) (T, error),
) (T, error) {
	s := &step{Attempt: attempt, name: name, kind: kindTransaction}
	return runStep[T](ctx, s, func() (outcome, error) {
		t := &transaction{step: s, work: func(tx *sql.Tx) ([]byte, error) {
			return perform(ctx, s, func(ctx context.Context) (T, error) { return work(ctx, tx) })
		}}
		return t.run(ctx)
	})
}

type transaction struct {
	*step
	work   func(*sql.Tx) ([]byte, error)
	result []byte
	// refusal is an error of the commit, or one of the work after a successful rollback.
	refusal error
}

func (t *transaction) run(ctx context.Context) (outcome, error) {
	err := t.journal.pool().transact(ctx, func(conn *sql.Conn, tx *sql.Tx) error {
		if t.request == nil {
			return t.execute(ctx, tx)
		}
		return t.startLimited(ctx, conn, tx)
	})
	if err == nil {
		return outcome{result: t.result}, nil
	}
	if t.refusal == nil {
		return outcome{}, err
	}
	final := t.finalForm(t.refusal)
	if final == nil {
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

// startLimited starts and executes the step. The database ends it if this process freezes.
func (t *transaction) startLimited(ctx context.Context, conn *sql.Conn, tx *sql.Tx) (err error) {
	db, idle := session{t.journal.pool(), tx}, cmp.Or(t.journal.IdleTimeout, 10*time.Second)
	start, limit := t.startStatement(), object{"idle_ms": fmt.Sprint(idle.Milliseconds())}
	switch {
	case idle < time.Millisecond:
		err = errorf(ErrJournal, "IdleTimeout must be at least a millisecond")
	case db.pool.dialect.Load() == mysql:
		defer restore(ctx, conn, "wait_timeout")
		defer tx.Rollback() // The limit lasts as long as the transaction.
		err = db.override(ctx, "wait_timeout", idle)
	case t.isFinished:
		_, err = db.run(ctx, sqlLimit, limit)
	default:
		start = withLimit(start)
	}
	if err == nil && !t.isFinished {
		err = asHolder(db.changes(ctx, start, t.parameters(limit)))
	}
	if err != nil {
		return err
	}
	return t.execute(ctx, tx)
}

func (t *transaction) execute(ctx context.Context, tx *sql.Tx) (err error) {
	t.result, err = t.work(tx)
	switch {
	case err != nil:
		// The rollback fails if the connection was lost, or if the work ended the transaction.
		if tx.Rollback() == nil {
			t.refusal, t.isRolledBack = err, !isCancellation(err) && details(err).Kind == ""
		}
		return t.failed(err)
	case t.unrecordable != nil:
		return t.unrecordable
	case t.isFinished:
		return blocked(t.name, "new", "the request was rejected, but the step would now succeed")
	case t.request != nil:
		db, values := session{t.journal.pool(), tx}, object{"result": string(t.result)}
		if err := asHolder(db.changes(ctx, sqlRecord, t.parameters(values))); err != nil {
			return err
		}
	}
	t.refusal = tx.Commit()
	return databaseError(t.refusal)
}
