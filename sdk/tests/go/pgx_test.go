package main

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"oncegate"
	"oncegate/oncepgx"
)

const showIsolation = "SHOW transaction_isolation"

func newPGX(t *testing.T) (*oncegate.Journal, *pgxpool.Pool) {
	needsOneDialect(t)
	t.Parallel()
	pool := openPGX(1)
	j := oncepgx.NewJournal(pool)
	return must(j, j.CreateTables(background)), pool
}

func TestPGXStepHasItsLevelAndSavepointsAndThenCloses(t *testing.T) {
	j, pool := newPGX(t)
	var handles []pgx.Tx
	insert := payment{"pgx", ""}.statement()
	level := must(oncepgx.Transaction(background, must(begin(t, j)).WithCalls(), "save", pool,
		func(ctx context.Context, tx pgx.Tx) (level string, err error) {
			must(tx.Exec(ctx, insert))
			undone := must(tx.Begin(ctx))
			must(undone.Exec(ctx, insert))
			expect(t, undone.Rollback(ctx), nil)
			must(oncegate.Call(ctx, oncegate.CurrentAttempt(ctx).WithPayload(1), "charge", echoKey))
			handles = []pgx.Tx{tx, must(tx.Begin(ctx))}
			err = tx.QueryRow(ctx, showIsolation).Scan(&level)
			return level, err
		}, pgx.RepeatableRead))
	expect(t, level, "repeatable read")

	for _, late := range handles {
		_, err := late.Exec(background, insert)
		expect(t, err, pgx.ErrTxClosed)
	}
	expect(t, number(j.DB, "SELECT count(*) FROM payments WHERE id = 'pgx'"), 1)
}

func TestPGXWorkCannotCommit(t *testing.T) {
	j, pool := newPGX(t)
	attempt := must(begin(t, j))
	_, _ = oncepgx.Transaction(background, attempt, "save", pool,
		func(ctx context.Context, tx pgx.Tx) (int, error) {
			must(tx.Exec(ctx, payment{"early", ""}.statement()))
			_ = tx.Commit(ctx)
			return 1, nil
		})
	expect(t, attempt.Finish(409), "incomplete")
	expect(t, number(j.DB, "SELECT count(*) FROM payments WHERE id = 'early'"), 0)
}

func TestPGXDuplicateIsFinalInTheWorkAndAtTheCommit(t *testing.T) {
	j, pool := newPGX(t)
	must(j.DB.Exec("CREATE TABLE tickets (early int UNIQUE, late int UNIQUE INITIALLY DEFERRED)"))
	isDuplicate := func(err *pgconn.PgError) bool { return err.Code == "23505" }
	attempt := must(begin(t, j, "; verify")).FinalOn(oncegate.ErrorAs(isDuplicate))
	for _, column := range []string{"early", "late"} {
		_, err := oncepgx.Transaction(background, attempt, column, pool,
			func(ctx context.Context, tx pgx.Tx) (int, error) {
				_, err := tx.Exec(ctx, "INSERT INTO tickets ("+column+") VALUES ($1), ($1)", 1)
				return 1, err
			})
		expect(t, errors.Is(err, oncegate.ErrFinal), true)
	}
	expect(t, len(reportOf(attempt).Warnings), 0)
}

func TestPGXStepRunsAgainAfterAConflictWithOneCharge(t *testing.T) {
	j, pool := newPGX(t)
	must(j.DB.Exec("CREATE TABLE vouchers AS SELECT 5 AS remaining"))
	const redeem = "UPDATE vouchers SET remaining = remaining - 1"
	attempt := must(begin(t, j)).WithCalls()
	// Another customer redeems the voucher whenever this one is charged.
	charge := func(context.Context) (sql.Result, error) { return j.DB.Exec(redeem) }
	for _, conflicts := range []bool{true, false} {
		_, err := oncepgx.Transaction(background, attempt, "redeem", pool,
			func(ctx context.Context, tx pgx.Tx) (int, error) {
				must(oncegate.CallOnce(background, attempt.WithPayload(1), "charge", charge))
				_, err := tx.Exec(ctx, redeem)
				return 1, err
			}, pgx.Serializable)
		expect(t, err != nil, conflicts)
	}
	expect(t, attempt.Finish(201), "complete")
	expect(t, number(j.DB, "SELECT remaining FROM vouchers"), 3)
}

func TestPGXRetryBlocksIfACallHasWritten(t *testing.T) {
	j, pool := newPGX(t)
	attempt := must(begin(t, j))
	errConflict := errors.New("conflict")
	work := func(ctx context.Context, tx pgx.Tx) (bool, error) {
		charge := func(ctx context.Context, id, _ string) (bool, error) {
			return must(tx.Exec(ctx, payment{id, ""}.statement())).Insert(), nil
		}
		_, err := oncegate.CallWith(ctx, "charge", charge, "inside")
		return false, cmp.Or(err, errConflict)
	}
	for _, wanted := range []error{errConflict, oncegate.ErrBlocked} {
		_, err := oncepgx.Transaction(background, attempt.WithCalls(), "save", pool, work)
		expect(t, errors.Is(err, wanted), true)
	}
	expect(t, attempt.Finish(201), `blocked; step="charge/writes"`)
}
