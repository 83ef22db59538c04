// Package oncepgx runs oncegate's transaction steps with pgx 5, and so with the code of sqlc.
package oncepgx

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"oncegate"
)

// NewJournal returns a journal in the pool's database. It has a second pool with the same settings,
// so that handlers cannot starve it. Close its DB when you close the pool.
func NewJournal(pool *pgxpool.Pool) *oncegate.Journal {
	config := pool.Config()
	var options []stdlib.OptionOpenDB
	if config.BeforeConnect != nil {
		options = append(options, stdlib.OptionBeforeConnect(config.BeforeConnect))
	}
	if config.AfterConnect != nil {
		options = append(options, stdlib.OptionAfterConnect(config.AfterConnect))
	}
	db := stdlib.OpenDB(*config.ConnConfig, options...)
	db.SetMaxOpenConns(int(config.MaxConns))
	db.SetMaxIdleConns(int(config.MaxConns))
	db.SetConnMaxLifetime(config.MaxConnLifetime)
	db.SetConnMaxIdleTime(config.MaxConnIdleTime)
	return &oncegate.Journal{DB: db}
}

// listenerKey has a function that returns the step's listener for the statements of its work.
type listenerKey = struct{ OncegateStatementListener bool }

// Transaction is [oncegate.Transaction] in the application's pool, at an optional isolation level.
// The work must write through the given transaction, which it cannot commit or roll back.
func Transaction[T any](
	ctx context.Context, attempt *oncegate.Attempt, name string, pool *pgxpool.Pool,
	work func(ctx context.Context, tx pgx.Tx) (T, error), level ...pgx.TxIsoLevel,
) (T, error) {
	begin := "BEGIN"
	if chosen := cmp.Or(level...); chosen != "" {
		begin += " ISOLATION LEVEL " + string(chosen)
	}
	acquire := func(ctx context.Context) (pipeline, error) {
		conn, err := pool.Acquire(ctx)
		return pipeline{conn}, err
	}
	return oncegate.PipelinedTransaction(ctx, attempt, name, begin, acquire,
		func(ctx context.Context, p pipeline) (T, error) {
			tx := &stepTx{conn: p.conn.Conn()}
			tx.announce = ctx.Value(listenerKey{}).(func() func(string))()
			defer tx.close(ctx)
			result, err := work(ctx, tx)
			if err == nil && tx.wasMisused.Load() {
				err = errEnding
			}
			return result, err
		})
}

type pipeline struct{ conn *pgxpool.Conn }

func (p pipeline) Send(
	ctx context.Context, statements []string, arguments [][]any,
) (values []string, err error) {
	batch := &pgx.Batch{}
	for i, statement := range statements {
		batch.Queue(statement, arguments[i]...).Query(func(rows pgx.Rows) error {
			found, err := pgx.CollectRows(rows, pgx.RowTo[string])
			if err == nil {
				values = append(values, cmp.Or(found...))
			}
			return err
		})
	}
	err = p.conn.SendBatch(ctx, batch).Close()
	return values, err
}

func (p pipeline) IsIdle() bool {
	conn := p.conn.Conn().PgConn()
	return !conn.IsClosed() && conn.TxStatus() == 'I'
}

func (p pipeline) Release() { p.conn.Release() }
