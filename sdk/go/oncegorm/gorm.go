// Package oncegorm runs oncegate's transaction steps with GORM 2, on PostgreSQL or MySQL.
package oncegorm

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync/atomic"

	"gorm.io/gorm"

	"oncegate"
)

// listenerKey has a function that returns the step's listener for the statements of its work.
type listenerKey = struct{ OncegateStatementListener bool }

// Transaction is [oncegate.Transaction] in the pool of db, which [OpenJournal] must have been
// given. The options set the isolation level, as in [gorm.DB.Transaction]. The result must not be
// a model.
//
// The work must write through the given handle. Transactions that it opens there are savepoints.
func Transaction[T any](
	ctx context.Context, attempt *oncegate.Attempt, name string, db *gorm.DB,
	work func(ctx context.Context, tx *gorm.DB) (T, error), options ...*sql.TxOptions,
) (T, error) {
	pool, err := poolOf(db)
	if err != nil {
		// A returned error could be ignored, and the attempt would then finish without this step.
		panic(fmt.Errorf("oncegorm: step %q: %w", name, err))
	}
	chosen := cmp.Or(cmp.Or(options...), &sql.TxOptions{})

	return oncegate.Transaction(ctx, attempt.WithDB(pool, chosen), name,
		func(ctx context.Context, tx *sql.Tx) (T, error) {
			step := &stepPool{ConnPool: tx, isolation: chosen.Isolation}
			step.announce = ctx.Value(listenerKey{}).(func() func(string))()
			handle := db.Session(&gorm.Session{Context: ctx, SkipDefaultTransaction: true})
			handle.Config.ConnPool = step
			handle.Statement.ConnPool = step

			result, err := work(ctx, handle)
			if misuse := step.misuse(handle, err); misuse != nil {
				// An ErrJournal is never final, whatever the application's rules select.
				return result, fmt.Errorf("oncegorm: %w: %w", oncegate.ErrJournal, misuse)
			}
			return result, err
		})
}

func poolOf(db *gorm.DB) (*sql.DB, error) {
	if db.Plugins[plugin{}.Name()] == nil {
		return nil, errors.New("pass the handle to oncegorm.OpenJournal after gorm.Open")
	}
	switch db.Statement.ConnPool.(type) {
	case gorm.TxCommitter, *stepPool:
		return nil, errors.New("the handle is in a transaction; make that transaction the step")
	}
	return db.DB()
}

// stepPool is the step's transaction without its Commit and Rollback.
type stepPool struct {
	gorm.ConnPool
	isolation sql.IsolationLevel
	announce  func(statement string)
	// opened counts all savepoints, and unfinished those without a Commit or Rollback.
	opened, unfinished atomic.Int64
	lacksIsolation     atomic.Bool
}

func (p *stepPool) ExecContext(ctx context.Context, text string, args ...any) (sql.Result, error) {
	p.announce(text)
	return p.ConnPool.ExecContext(ctx, text, args...)
}

func (p *stepPool) QueryContext(ctx context.Context, text string, args ...any) (*sql.Rows, error) {
	p.announce(text)
	return p.ConnPool.QueryContext(ctx, text, args...)
}

func (p *stepPool) QueryRowContext(ctx context.Context, text string, args ...any) *sql.Row {
	p.announce(text)
	return p.ConnPool.QueryRowContext(ctx, text, args...)
}

var errIsolation = errors.New("the work needs a stricter isolation level; give it to the step too")

// BeginTx lets existing code call Begin or Transaction.
func (p *stepPool) BeginTx(ctx context.Context, options *sql.TxOptions) (gorm.ConnPool, error) {
	if options != nil && options.Isolation > max(p.isolation, sql.LevelReadCommitted) {
		p.lacksIsolation.Store(true)
		return p, errIsolation
	}
	point := &savepoint{stepPool: p, ctx: ctx, name: fmt.Sprint("oncegate_", p.opened.Add(1))}
	if _, err := p.ExecContext(ctx, "SAVEPOINT "+point.name); err != nil {
		return p, err
	}
	p.unfinished.Add(1)
	return point, nil
}

// misuse explains why the step must not commit what its work has done.
func (p *stepPool) misuse(handle *gorm.DB, ofWork error) error {
	switch {
	case p.lacksIsolation.Load():
		return errIsolation
	case ofWork != nil && !errors.Is(ofWork, gorm.ErrInvalidTransaction):
		return nil
	case errors.Is(handle.Error, gorm.ErrInvalidTransaction):
		return errors.New("the work must not call Commit or Rollback on the step's handle")
	case p.unfinished.Load() > 0:
		return errors.New("the work has called Begin without Commit or Rollback")
	}
	return nil
}

type savepoint struct {
	*stepPool
	ctx      context.Context
	name     string
	hasEnded atomic.Bool
}

func (s *savepoint) Commit() error   { return s.end("RELEASE SAVEPOINT ") }
func (s *savepoint) Rollback() error { return s.end("ROLLBACK TO SAVEPOINT ") }

func (s *savepoint) end(command string) error {
	if s.hasEnded.Load() {
		return sql.ErrTxDone
	}
	_, err := s.ExecContext(context.WithoutCancel(s.ctx), command+s.name)
	if err == nil && !s.hasEnded.Swap(true) {
		s.unfinished.Add(-1)
	}
	return err
}
