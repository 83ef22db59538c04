package oncepgx

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"oncegate"
)

var errEnding = fmt.Errorf("oncepgx: %w: the work must not commit or roll back the step's "+
	"transaction; use tx.Begin for a savepoint", oncegate.ErrJournal)

// stepTx is the work's view of a transaction that the step has opened. The Tx of pgx would need
// round trips of its own for BEGIN and COMMIT.
type stepTx struct {
	conn       *pgx.Conn
	announce   func(statement string)
	isClosed   atomic.Bool
	wasMisused atomic.Bool
	// Tx is that of pgx for the same transaction, once a savepoint or large object needs one. It is
	// embedded because pgx may add methods to its interfaces in any release.
	pgx.Tx
}

func (t *stepTx) nativeTx(ctx context.Context) (_ pgx.Tx, err error) {
	if t.isClosed.Load() {
		return nil, pgx.ErrTxClosed
	}
	if t.Tx == nil {
		// An empty statement succeeds even in a transaction that has failed.
		t.Tx, err = t.conn.BeginTx(ctx, pgx.TxOptions{BeginQuery: ";", CommitQuery: ";"})
	}
	return t.Tx, err
}

// close keeps a handle that outlives the work from using a connection that is back in its pool.
func (t *stepTx) close(ctx context.Context) {
	t.isClosed.Store(true)
	if t.Tx != nil {
		_ = t.Tx.Commit(ctx) // A broken connection also fails the step's next statement.
	}
}

func (t *stepTx) Begin(ctx context.Context) (pgx.Tx, error) {
	native, err := t.nativeTx(ctx)
	if err != nil {
		return nil, err
	}
	return native.Begin(ctx)
}

func (t *stepTx) LargeObjects() pgx.LargeObjects {
	native, err := t.nativeTx(context.Background())
	if err != nil {
		panic(err) // The interface has no other way to fail.
	}
	return native.LargeObjects()
}

func (t *stepTx) Commit(context.Context) error {
	t.wasMisused.Store(true)
	return errEnding
}

func (t *stepTx) Rollback(ctx context.Context) error { return t.Commit(ctx) }

func (t *stepTx) Conn() *pgx.Conn { return t.conn }

func (t *stepTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	if t.isClosed.Load() {
		return pgconn.CommandTag{}, pgx.ErrTxClosed
	}
	t.announce(sql)
	return t.conn.Exec(ctx, sql, args...)
}

func (t *stepTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	if t.isClosed.Load() {
		return closedRows{}, pgx.ErrTxClosed
	}
	t.announce(sql)
	return t.conn.Query(ctx, sql, args...)
}

func (t *stepTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	if t.isClosed.Load() {
		return closedRows{}
	}
	t.announce(sql)
	return t.conn.QueryRow(ctx, sql, args...)
}

func (t *stepTx) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	if t.isClosed.Load() {
		return closedBatch{}
	}
	for _, queued := range batch.QueuedQueries {
		t.announce(queued.SQL)
	}
	return t.conn.SendBatch(ctx, batch)
}

func (t *stepTx) Prepare(
	ctx context.Context, name, sql string,
) (*pgconn.StatementDescription, error) {
	if t.isClosed.Load() {
		return nil, pgx.ErrTxClosed
	}
	return t.conn.Prepare(ctx, name, sql)
}

func (t *stepTx) CopyFrom(
	ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource,
) (int64, error) {
	if t.isClosed.Load() {
		return 0, pgx.ErrTxClosed
	}
	return t.conn.CopyFrom(ctx, table, columns, rows)
}

// closedRows lacks only the methods that need a current row.
type closedRows struct{ pgx.Rows }

func (closedRows) Close()                                       {}
func (closedRows) Next() bool                                   { return false }
func (closedRows) Err() error                                   { return pgx.ErrTxClosed }
func (closedRows) Scan(...any) error                            { return pgx.ErrTxClosed }
func (closedRows) CommandTag() pgconn.CommandTag                { return pgconn.CommandTag{} }
func (closedRows) FieldDescriptions() []pgconn.FieldDescription { return nil }

type closedBatch struct{ pgx.BatchResults }

func (closedBatch) Exec() (pgconn.CommandTag, error) { return pgconn.CommandTag{}, pgx.ErrTxClosed }
func (closedBatch) Query() (pgx.Rows, error)         { return closedRows{}, pgx.ErrTxClosed }
func (closedBatch) QueryRow() pgx.Row                { return closedRows{} }
func (closedBatch) Close() error                     { return pgx.ErrTxClosed }
func (closedBatch) Tx() pgx.Tx                       { return nil }
