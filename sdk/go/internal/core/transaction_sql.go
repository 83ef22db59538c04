package core

// Transaction steps through database/sql.

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"
)

func (a *Attempt) WithDB(db *sql.DB, options *sql.TxOptions) *Attempt {
	view := *a
	view.db = db
	view.txOptions = options
	return &view
}

func Transaction[T any](
	ctx context.Context, attempt *Attempt, name string,
	work func(context.Context, *sql.Tx) (T, error),
) (T, error) {
	return runTransaction[T](ctx, attempt, name, func(ctx context.Context, t *transaction) error {
		p, err := t.choosePool()
		if err != nil {
			return err
		}
		lifetime, stop := t.lifetime(ctx)
		defer stop()
		return p.transact(lifetime, t.txOptions, func(conn *sql.Conn, tx *sql.Tx) error {
			carrier := &sqlConnection{t: t, db: session{p, tx}, conn: conn, tx: tx}
			defer carrier.close(ctx)
			t.unobserved = &carrier.db
			return t.execute(ctx, carrier, func() ([]byte, error) {
				return perform(ctx, t.step, func(ctx context.Context) (T, error) {
					return work(ctx, tx)
				})
			})
		})
	})
}

// lifetime returns the context at whose end database/sql rolls back. A transaction must last as
// long as its calls, whose results are recorded only after its counters have been read.
func (t *transaction) lifetime(ctx context.Context) (context.Context, func()) {
	if t.hasCalls() && t.request != nil && ctx.Err() == nil {
		return t.callContext(ctx)
	}
	return ctx, func() {}
}

func (t *transaction) choosePool() (*pool, error) {
	db := cmp.Or(t.db, t.journal.DB)
	if db == nil {
		return nil, Errorf(ErrJournal, "the step %q has no database; use attempt.WithDB", t.name)
	}
	if t.hasCalls() && db == t.journal.DB && db.Stats().MaxOpenConnections > 0 {
		return nil, Errorf(ErrJournal, "the step %q could starve its own calls: give the journal "+
			"its own pool (a second sql.Open), and the step yours, with attempt.WithDB", t.name)
	}
	p := poolOf(db)
	p.dialect.CompareAndSwap(nil, t.dialect)
	return p, nil
}

type sqlConnection struct {
	t    *transaction
	db   session
	conn *sql.Conn
	tx   *sql.Tx
	// hasEnded is set once the database has confirmed the end of the transaction.
	hasEnded bool
}

func (c *sqlConnection) start(ctx context.Context, first statement) (bool, error) {
	if c.t.dialect == mysql {
		seconds := int64((c.t.idle + time.Second - 1) / time.Second)
		if _, err := c.tx.ExecContext(ctx, fmt.Sprintf(sqlLimitMySQL, seconds)); err != nil {
			return false, databaseError(err)
		}
	}
	if first == "" {
		return true, nil
	}
	if c.joinsGuard() {
		// The driver reports the rows of the last statement.
		return c.db.changes(ctx, sqlGuard+";"+first, c.t.arguments)
	}
	hasStarted, err := c.db.changes(ctx, first, c.t.arguments)
	if hasStarted && c.t.isGuarded() {
		_, err = c.db.run(ctx, sqlGuard, nil)
	}
	return hasStarted, err
}

// joinsGuard reports whether the guard needs no round trips of its own. Only a text without
// parameters can hold two statements.
func (c *sqlConnection) joinsGuard() bool {
	return c.t.isGuarded() && host.Driver(c.db.pool.db).NeedsLiterals
}

func (c *sqlConnection) commit(ctx context.Context) (string, error) {
	kind, err := c.record(ctx)
	switch {
	case err != nil:
		return "", endedByWork(ctx, err)
	case kind == "":
		return "", errNotRecorded
	}

	if c.t.refusal = c.tx.Commit(); c.t.refusal != nil {
		return "", databaseError(c.t.refusal)
	}
	c.hasEnded = true
	if c.t.dialect != postgres || host.Driver(c.db.pool.db).ReportsRollbacks {
		return kind, nil
	}

	kind = ""
	err = session{c.db.pool, c.conn}.scan(ctx, sqlConfirm, c.t.arguments, &kind)
	if err == nil && kind == "" {
		err = Errorf(ErrJournal, "the database has rolled back the step %q", c.t.name)
	}
	return kind, err
}

// record returns the step's kind, or "" if it has stored nothing.
func (c *sqlConnection) record(ctx context.Context) (kind string, err error) {
	var changes []statement
	switch {
	case c.t.request == nil:
	case c.joinsGuard():
		both := c.t.lastStatement() + sqlKindOrFailure + ";" + sqlUnguard
		err = c.db.scan(ctx, both, c.t.arguments, &kind)
		if sqlState(err) == divisionByZero {
			return "", nil
		}
		return kind, err
	case c.t.dialect == postgres:
		err = c.db.scan(ctx, c.t.lastStatement()+sqlKindIfDone, c.t.arguments, &kind)
		if err == nil && kind != "" && c.t.isGuarded() {
			_, err = c.db.run(ctx, sqlUnguard, nil)
		}
		return kind, err
	case c.t.hasCalls():
		changes = []statement{sqlUnmark, sqlFence}
	default:
		changes = []statement{sqlRecord}
	}
	for _, next := range changes {
		if isChanged, err := c.db.changes(ctx, next, c.t.arguments); !isChanged {
			return "", err
		}
	}
	return kindTransaction, nil
}

func (c *sqlConnection) rollback(ctx context.Context) error {
	if c.t.isGuarded() {
		// In a transaction that has failed, this fails too, which shows that it has not ended.
		if isMarked, err := c.db.changes(ctx, sqlUnmark, c.t.arguments); err == nil && !isMarked {
			return errEndedByWork
		}
	}
	err := c.tx.Rollback()
	c.hasEnded = err == nil
	return endedByWork(ctx, err)
}

// endedByWork recognizes the work's own Commit or Rollback. A cancellation has the same error.
func endedByWork(ctx context.Context, err error) error {
	if errors.Is(err, sql.ErrTxDone) && ctx.Err() == nil {
		return errEndedByWork
	}
	return err
}

// close gives a MySQL session its settings back.
func (c *sqlConnection) close(ctx context.Context) {
	switch {
	case c.t.dialect != mysql:
	case c.hasEnded || c.tx.Rollback() == nil:
		restore(ctx, c.conn, sqlRestoreMySQL)
	default:
		// A cancellation rolls back on another goroutine. Restoring autocommit first would commit.
		discard(c.conn)
	}
}
