package main

// The journal with real drivers and pools. ../test_journal_go_java.py provides the database.

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/lib/pq"

	"oncegate"
)

var since = time.Now().UnixMilli()

func expect(t *testing.T, got, want any) {
	if t.Helper(); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func newJournal(t *testing.T, poolSize int) *oncegate.Journal {
	t.Parallel()
	j := &oncegate.Journal{DB: openPool(poolSize)}
	return must(j, j.CreateTables(background))
}

func needsOneDialect(t *testing.T) {
	if dialect == "mysql" {
		t.Skip("PostgreSQL is enough for this test")
	}
}

func begin(t *testing.T, j *oncegate.Journal, more ...string) (*oncegate.Attempt, error) {
	return j.BeginHeader(background, []string{headerFor(t.Name()) + strings.Join(more, "")})
}

func headerFor(key string) string {
	return fmt.Sprintf(`%q; since=%d; digest="d"; retention=9999; provider=9999`, key, since)
}

func number(db *sql.DB, query string) (value int) {
	return *must(&value, db.QueryRow(query).Scan(&value))
}

func TestConstraintIsFinalInEveryAttempt(t *testing.T) {
	j, runs := newJournal(t, 1), 0
	timing := map[string]string{"postgres": "DEFERRABLE INITIALLY DEFERRED"}[dialect]
	types := map[string]string{"postgres": "pq.Error", "mysql": "mysql.MySQLError"}
	must(j.DB.Exec("CREATE TABLE seats (seat int UNIQUE " + timing + ")"))
	for range 2 {
		attempt := must(begin(t, j)).FinalOn(
			oncegate.ErrorAs(func(e *pq.Error) bool { return e.Code == "23505" }),
			oncegate.ErrorAs(func(e *mysql.MySQLError) bool { return e.Number == 1062 }))
		_, err := oncegate.Transaction(background, attempt, "save",
			func(ctx context.Context, tx *sql.Tx) (int, error) {
				runs++
				_, err := tx.ExecContext(ctx, "INSERT INTO seats VALUES (1), (1)")
				return 1, err
			})
		final := &oncegate.FinalError{}
		expect(t, errors.As(err, &final), true)
		expect(t, final.Type, types[dialect])
		expect(t, attempt.Finish(409), "complete")
	}
	expect(t, runs, 1)
	stored := string(must(j.Inspect(background, t.Name())).Errors["save"])
	expect(t, stored != "" && !strings.Contains(stored, "seat"), true)
	expect(t, number(j.DB, "SELECT count(*) FROM seats"), 0)
	if dialect == "mysql" {
		expect(t, number(j.DB, "SELECT @@session.wait_timeout = @@global.wait_timeout"), 1)
		expect(t, number(j.DB, "SELECT @@session.autocommit"), 1)
	}
}

func TestResultOfExecIsRecorded(t *testing.T) {
	j := newJournal(t, 1)
	must(j.DB.Exec("CREATE TABLE orders (id serial, cents int)"))
	for range 2 {
		result := must(oncegate.Transaction(background, must(begin(t, j)), "save",
			func(ctx context.Context, tx *sql.Tx) (sql.Result, error) {
				return tx.ExecContext(ctx, "INSERT INTO orders (cents) VALUES (5), (7)")
			}))
		id, err := result.LastInsertId()
		expect(t, id == 1, dialect == "mysql")
		expect(t, err == nil, dialect == "mysql")
		expect(t, must(result.RowsAffected()), int64(2))
	}
	expect(t, number(j.DB, "SELECT count(*) FROM orders"), 2)
}

func TestFinalErrorStaysASentinel(t *testing.T) {
	j, errDeclined := newJournal(t, 1), &oncegate.FinalError{Type: "Declined"}
	for range 2 {
		_, err := oncegate.CallOnce(background, must(begin(t, j)), "charge",
			func(context.Context) (int, error) { return 0, errDeclined })
		expect(t, errors.Is(err, errDeclined), true)
		expect(t, errors.Is(err, &oncegate.FinalError{Type: "Expired"}), false)
	}
}

func TestCancelledOrPanickingTransactionReturnsItsConnection(t *testing.T) {
	j := newJournal(t, 1)
	ctx, cancel := context.WithCancel(background)
	for _, stop := range []func(){func() { panic("planned") }, cancel} {
		attempt := must(begin(t, j))
		func() {
			defer func() { _ = recover() }()
			_, _ = oncegate.Transaction(ctx, attempt, "save",
				func(ctx context.Context, tx *sql.Tx) (int, error) {
					expect(t, payment{"stopped", ""}.insert(ctx, tx), nil)
					stop()
					return 0, ctx.Err()
				})
		}()
		expect(t, attempt.Finish(402), "incomplete")
	}
	expect(t, number(j.DB, "SELECT count(*) FROM payments WHERE id = 'stopped'"), 0)
}

func TestStarvedPoolFailsWithTheRemedyButKeepsAKnownOutcome(t *testing.T) {
	needsOneDialect(t)
	j := newJournal(t, 1)
	attempt := must(begin(t, j))
	var starved error
	_, err := oncegate.CallOnce(background, attempt, "mail", func(context.Context) (int, error) {
		held := must(j.DB.Begin())
		go func() { // Another handler holds the only connection, and needs the journal too.
			defer held.Rollback()
			time.Sleep(500 * time.Millisecond)
			_, starved = begin(t, j)
		}()
		return 1, nil
	})
	expect(t, err, nil)
	expect(t, strings.Contains(fmt.Sprint(starved), "its own pool"), true)
	expect(t, attempt.Finish(201), "complete")
}

func TestBusyPoolIsWaitedFor(t *testing.T) {
	needsOneDialect(t)
	j := newJournal(t, 1)
	var waiter sync.WaitGroup
	waiter.Add(1)
	must(oncegate.Transaction(background, must(begin(t, j)), "slow",
		func(context.Context, *sql.Tx) (int, error) {
			go func() {
				defer waiter.Done()
				_, err := begin(t, j)
				expect(t, err, nil)
			}()
			time.Sleep(3500 * time.Millisecond) // A starved pool would have failed by then.
			return 1, nil
		}))
	waiter.Wait()
}

func TestEarlyResponseWaitsForARunningStep(t *testing.T) {
	j := newJournal(t, 1)
	attempt, started := must(begin(t, j)), make(chan bool)
	go oncegate.CallOnce(background, attempt, "mail", func(context.Context) (int, error) {
		close(started)
		time.Sleep(300 * time.Millisecond)
		return 1, nil
	})
	<-started
	expect(t, attempt.Finish(500), "incomplete")
	expect(t, string(must(j.Inspect(background, t.Name())).Steps[0].Result), "1")
}

func TestWorkerEndsWithItsRejection(t *testing.T) {
	j, errFunds := newJournal(t, 1), errors.New("insufficient funds")
	work := func(ctx context.Context, grant *oncegate.Grant) (int, error) {
		return oncegate.Transaction(ctx, must(j.BeginWork(ctx, grant)), "debit",
			func(context.Context, *sql.Tx) (int, error) { return 0, errFunds })
	}
	policy := oncegate.WithErrorPolicy(func(err error) error {
		expect(t, errors.Is(err, errFunds), true)
		return &oncegate.FinalError{Type: "Refused"}
	})
	_, err := oncegate.Run(background, oncegate.NewInMemory(), "payouts", "k", 1, work, policy)
	expect(t, errors.Is(err, oncegate.ErrFinal), true)
}

// This compiles only while the released structs have exactly their released fields.
var (
	_ = oncegate.Journal(struct {
		DB          *sql.DB
		IdleTimeout time.Duration
		Logger      *slog.Logger
	}{})
	_ = oncegate.StepRecord(struct {
		Name, Kind, ProviderKey string
		Result                  json.RawMessage
		Age                     time.Duration
	}{})
)

type report struct {
	Finished        int
	Error, Decision string
	Reason          string
	Warnings        []string
	Steps           []struct{ State, Start string }
}

func reportOf(attempt *oncegate.Attempt) (it report) {
	_, encoded, _ := strings.Cut(attempt.Finish(500), "; report=")
	decoded := must(base64.RawURLEncoding.DecodeString(strings.Trim(encoded, `"`)))
	return *must(&it, json.Unmarshal(decoded, &it))
}

func TestOperatorsResultMustHaveTheStepsType(t *testing.T) {
	j := newJournal(t, 1)
	send := func(decision string) report {
		attempt := must(begin(t, j, "; report", decision))
		_, _ = oncegate.CallOnce(background, attempt, "mail", func(context.Context) (int, error) {
			return 0, fmt.Errorf("wrapped: %w", &declined{})
		})
		return reportOf(attempt)
	}
	first := send("")
	expect(t, first.Error, "main.declined")
	const happened = `; decision=happened; step="mail"; start=%q; remembered=1; result=%q`
	for _, it := range [][2]string{{`"seven"`, "refused"}, {"7", "applied"}} {
		result := base64.RawURLEncoding.EncodeToString([]byte(it[0]))
		expect(t, send(fmt.Sprintf(happened, first.Steps[0].Start, result)).Decision, it[1])
	}
}

type seatTimedOut struct{}

func (seatTimedOut) Error() string { return "the seat is gone" }

func TestTimeoutByNameIsReported(t *testing.T) {
	j := newJournal(t, 1)
	reason := func(failure error, rules ...oncegate.ErrorRule) string {
		attempt := must(begin(t, j, "; report")).FinalOn(rules...)
		_, _ = oncegate.Call(background, attempt, "hold",
			func(context.Context, string) (int, error) { return 0, failure })
		return reportOf(attempt).Reason
	}
	expect(t, reason(seatTimedOut{}, oncegate.ErrorAs[error](nil)), "timeout_name")
	expect(t, reason(seatTimedOut{}), "")
	expect(t, reason(context.DeadlineExceeded, oncegate.ErrorAs[error](nil)), "")
}

func TestResultThatWasNotCommittedIsNotReported(t *testing.T) {
	attempt := must(begin(t, newJournal(t, 1), "; report"))
	_, _ = oncegate.Transaction(background, attempt, "save",
		func(_ context.Context, tx *sql.Tx) (int, error) { return 1, tx.Rollback() })
	it := reportOf(attempt)
	expect(t, it.Finished, 0)
	expect(t, it.Steps[0].State, "pending")
}

func TestStepWithCallsIsRefusedInTheJournalsLimitedPool(t *testing.T) {
	attempt := must(begin(t, newJournal(t, 2))).WithCalls()
	_, err := oncegate.Transaction(background, attempt, "save",
		func(context.Context, *sql.Tx) (int, error) { panic("the work ran") })
	expect(t, strings.Contains(err.Error(), "WithDB"), true)
}

// A lyingDriver reports a rollback as a commit, as a driver that ignores the command tag does.
type (
	lyingDriver struct{}
	lyingConn   struct{ driver.Conn }
	lyingTx     struct{ driver.Tx }
)

func (lyingDriver) Open(source string) (driver.Conn, error) {
	conn, err := pq.Open(source)
	return lyingConn{conn}, err
}

func (c lyingConn) Begin() (driver.Tx, error) { return lyingTx{must(c.Conn.Begin())}, nil }
func (tx lyingTx) Commit() error              { return tx.Rollback() }

func TestCommitOfAnUnknownDriverIsConfirmed(t *testing.T) {
	needsOneDialect(t)
	sql.Register("lying", lyingDriver{})
	attempt := must(begin(t, newJournal(t, 1))).WithDB(must(sql.Open("lying", dataSource())), nil)
	_, err := oncegate.Transaction(background, attempt, "save",
		func(context.Context, *sql.Tx) (int, error) { return 1, nil })
	expect(t, strings.Contains(fmt.Sprint(err), "has rolled back"), true)
	expect(t, attempt.Finish(201), "incomplete")
}

func TestTellingTheGatewayItsDatabaseLogsNothing(t *testing.T) {
	j := newJournal(t, 1)
	var log strings.Builder
	j.Logger = slog.New(slog.NewTextHandler(&log, nil))
	refused, _ := begin(t, j, "; required")
	expect(t, strings.HasPrefix(refused.Finish(500), "wrong-database"), true)
	expect(t, log.String(), "")
}
