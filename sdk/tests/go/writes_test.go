package main

// Calls inside a *sql.Tx, whose statements the journal cannot see.

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"

	"oncegate"
)

func runWithCalls(attempt *oncegate.Attempt, work func(context.Context, *sql.Tx) error) error {
	db := openPool(1)
	defer db.Close()
	_, err := oncegate.Transaction(background, attempt.WithDB(db, nil).WithCalls(), "save",
		func(ctx context.Context, tx *sql.Tx) (int, error) { return 0, work(ctx, tx) })
	return err
}

func TestReplayBlocksIfACallWroteThroughAPlainTransaction(t *testing.T) {
	j := newJournal(t, 1)
	work := func(ctx context.Context, tx *sql.Tx) error {
		send := func(ctx context.Context, text, _ string) (int, error) {
			_, err := tx.ExecContext(ctx, text)
			return 0, err
		}
		must(tx.ExecContext(ctx, payment{"before", ""}.statement()))
		must(oncegate.CallWith(ctx, "quote", send, "SELECT count(*) FROM payments"))
		_, err := oncegate.CallWith(ctx, "charge", send, payment{"plain", ""}.statement())
		return cmp.Or(err, errors.New("conflict"))
	}
	for _, marker := range []string{"incomplete", `blocked; step="charge/writes"`} {
		attempt := must(begin(t, j))
		_ = runWithCalls(attempt, work)
		expect(t, attempt.Finish(500), marker)
	}
}

func TestCallWithOpenRowsIsRefusedBeforeItStarts(t *testing.T) {
	attempt := must(begin(t, newJournal(t, 1)))
	calls := 0
	pay := func(context.Context, int, string) (int, error) {
		calls++
		return calls, nil
	}
	err := runWithCalls(attempt, func(ctx context.Context, tx *sql.Tx) error {
		rows := must(tx.QueryContext(ctx, "SELECT 'a', 1 UNION ALL SELECT 'b', 2"))
		defer rows.Close()
		rows.Next()
		_, _ = oncegate.CallWith(ctx, "pay", pay, 1)
		return nil
	})
	expect(t, strings.Contains(fmt.Sprint(err), "close its Rows"), true)
	expect(t, calls, 0)
	expect(t, attempt.Finish(201), "incomplete")
}

func TestRefundRunsInAFailedTransaction(t *testing.T) {
	attempt := must(begin(t, newJournal(t, 1)))
	_ = runWithCalls(attempt, func(ctx context.Context, tx *sql.Tx) error {
		_, failure := tx.ExecContext(ctx, "SELECT missing")
		_, err := oncegate.Call(ctx, attempt.WithPayload(1), "refund", echoKey)
		expect(t, err, nil)
		return failure
	})
}

func TestNestedCallOnceOutlivesALostConnection(t *testing.T) {
	j := newJournal(t, 1)
	db := openPool(1)
	defer db.Close()
	calls := 0
	for _, marker := range []string{"incomplete", "complete"} {
		request, disconnect := context.WithCancel(background)
		defer disconnect()
		send := func(context.Context) (int, error) {
			calls++
			disconnect()
			_, err := j.DB.Exec("SELECT 1") // A rollback would happen on another goroutine.
			return calls, err
		}
		attempt := must(j.BeginHeader(request, []string{headerFor(t.Name())}))
		_, _ = oncegate.Transaction(request, attempt.WithDB(db, nil).WithCalls(), "save",
			func(ctx context.Context, _ *sql.Tx) (int, error) {
				return oncegate.CallOnce(ctx, attempt.WithPayload(1), "send", send)
			})
		expect(t, attempt.Finish(201), marker)
	}
	expect(t, calls, 1)
}
