package main

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"oncegate"
	"oncegate/oncegorm"
)

// booking hides its ID from JSON, as many models do.
type booking struct {
	ID     uint `json:"-"`
	Seat   int  `gorm:"unique"`
	IsPaid bool
}

// newBookings returns a handle for the test's own table.
func newBookings(t *testing.T, table string) (*oncegate.Journal, *gorm.DB) {
	t.Parallel()
	j, db := openGORM(2)
	limited(j.DB, 1)
	db = db.Table(table).Session(&gorm.Session{})
	return j, must(db, db.AutoMigrate(&booking{}))
}

func seatsIn(db *gorm.DB) string {
	var seats []int
	must(0, db.Order("seat").Pluck("seat", &seats).Error)
	return fmt.Sprint(seats)
}

func book(
	attempt *oncegate.Attempt, db *gorm.DB, work func(*gorm.DB) error, options ...*sql.TxOptions,
) error {
	_, err := oncegorm.Transaction(background, attempt, "book", db,
		func(_ context.Context, tx *gorm.DB) (bool, error) { return true, work(tx) }, options...)
	return err
}

func TestGORMJournalRefusesTheApplicationsPool(t *testing.T) {
	needsOneDialect(t)
	shared := postgres.New(postgres.Config{Conn: openPool(1)})
	db := must(gorm.Open(shared))
	_, err := oncegorm.OpenJournal(db)
	expect(t, strings.Contains(fmt.Sprint(err), "a pool of its own"), true)
	expect(t, must(db.DB()).Ping(), nil)
}

func TestGORMStepThatOnlyReadsIsInspectedAsATransaction(t *testing.T) {
	j, db := newBookings(t, "inspected")
	must(0, book(must(begin(t, j)), db, func(*gorm.DB) error { return nil }))
	// Not every database can prove that a transaction has written nothing.
	const markAsRead = "UPDATE oncegate_steps SET kind = 'read' WHERE journal_key = '%s'"
	must(j.DB.Exec(fmt.Sprintf(markAsRead, t.Name())))
	expect(t, must(j.Inspect(background, t.Name())).Steps[0].Kind, "transaction")
}

func TestGORMModelIsRefusedBeforeTheWork(t *testing.T) {
	j, db := newBookings(t, "refused")
	for _, marker := range []string{"incomplete", `blocked; step="book"`} {
		attempt := must(begin(t, j))
		if marker != "incomplete" {
			must(oncegate.Call(background, attempt, "charge", echoKey))
		}
		_, err := oncegorm.Transaction(background, attempt, "book", db,
			func(context.Context, *gorm.DB) ([]*booking, error) { panic("the work ran") })
		expect(t, strings.Contains(err.Error(), "main.booking"), true)
		expect(t, attempt.Finish(409), marker)
	}
}

func TestGORMRefusalIsLoggedButARejectionIsARollback(t *testing.T) {
	j, db := newBookings(t, "rejected_bookings")
	var log strings.Builder
	j.Logger = slog.New(slog.NewTextHandler(&log, nil))

	attempt := must(begin(t, j))
	_, err := oncegorm.Transaction(background, attempt, "book", db,
		func(context.Context, *gorm.DB) (uint, error) { return 0, errors.New("sold out") })
	expect(t, err.Error(), `oncegate: rolled back: step "book": sold out`)
	expect(t, errors.Is(err, oncegate.ErrWork), true)
	attempt.Finish(500)
	expect(t, log.String(), "")

	attempt = must(begin(t, j))
	_, _ = oncegorm.Transaction(background, attempt, "book", db,
		func(context.Context, *gorm.DB) (gorm.Model, error) { return gorm.Model{}, nil })
	attempt.Finish(500)
	attempt.Finish(500)
	expect(t, strings.Count(log.String(), "a result must be plain data"), 1)
}

func TestGORMModelOfAReleasedHandlerKeepsItsID(t *testing.T) {
	j, db := newBookings(t, "released")
	save := func(attempt *oncegate.Attempt, name string, row booking) booking {
		return must(oncegate.Transaction(background, attempt, name,
			func(ctx context.Context, tx *sql.Tx) (booking, error) {
				bound := db.WithContext(ctx)
				bound.Statement.ConnPool = tx
				err := bound.Save(&row).Error
				return row, err
			}))
	}
	first := must(begin(t, j, "; verify"))
	save(first, "reserve", booking{Seat: 1})
	expect(t, fmt.Sprint(reportOf(first).Warnings), "[orm-result]")

	second := must(begin(t, j))
	row := save(second, "reserve", booking{Seat: 1})
	row.Seat = 2
	save(second, "move", row)
	expect(t, seatsIn(db), "[2]")

	// What was recorded replays even where a model would now be refused.
	expect(t, save(must(begin(t, j, pinTo(t, j))), "reserve", booking{}).ID, row.ID)
}

func TestGORMDuplicateIsFinalHoweverItIsWrapped(t *testing.T) {
	j, db := newBookings(t, "duplicates")
	runs := 0
	for range 2 {
		attempt := must(begin(t, j)).FinalOn(oncegate.ErrorIs(gorm.ErrDuplicatedKey))
		must(oncegate.Call(background, attempt, "charge", echoKey))
		err := book(attempt, db, func(tx *gorm.DB) error {
			runs++
			return errors.Join(ErrSeatTaken, tx.Create([]booking{{Seat: 1}, {Seat: 1}}).Error)
		})
		expect(t, errors.Is(err, gorm.ErrDuplicatedKey), true)
		must(oncegate.Call(background, attempt, "refund", echoKey))
		expect(t, attempt.Finish(409), "complete; effects")
	}
	expect(t, runs, 1)
}

func TestGORMTransactionsInsideAStepAreSavepoints(t *testing.T) {
	j, db := newBookings(t, "savepoints")
	for _, failure := range []error{io.EOF, nil} {
		err := book(must(begin(t, j)).WithCalls(), db, func(tx *gorm.DB) error {
			expect(t, seatsIn(tx), "[]")
			inner := tx.Begin()
			defer inner.Rollback()
			inner.Create(&booking{Seat: 1})
			expect(t, inner.Commit().Error, nil)
			_ = tx.Transaction(func(undone *gorm.DB) error {
				return cmp.Or(undone.Create(&booking{Seat: 2}).Error, ErrSeatTaken)
			})
			return failure
		})
		expect(t, errors.Is(err, failure), true)
	}
	expect(t, seatsIn(db), "[1]")
}

func TestGORMWorkThatLeavesItsTransactionSavesNothing(t *testing.T) {
	j, db := newBookings(t, "escapes")
	insert := func(on *gorm.DB) error { return on.Create(&booking{Seat: 2}).Error }
	serializable := &sql.TxOptions{Isolation: sql.LevelSerializable}
	for name, escape := range map[string]func(*gorm.DB) error{
		"global handle":      func(*gorm.DB) error { return insert(db) },
		"second transaction": func(*gorm.DB) error { return db.Transaction(insert) },
		"raw query": func(*gorm.DB) error {
			return db.Raw("INSERT INTO escapes (seat) VALUES (2)").Scan(new(int)).Error
		},
		"ignored refusal": func(*gorm.DB) error { _ = insert(db); return nil },
		"other goroutine": func(tx *gorm.DB) error {
			var group sync.WaitGroup
			group.Go(func() { _ = insert(db.WithContext(tx.Statement.Context)) })
			group.Wait()
			return nil
		},
		"rollback":  func(tx *gorm.DB) error { tx.Rollback(); return nil },
		"commit":    func(tx *gorm.DB) error { return tx.Commit().Error },
		"no commit": func(tx *gorm.DB) error { return insert(tx.Begin()) },
		"isolation": func(tx *gorm.DB) error { return tx.Transaction(insert, serializable) },
	} {
		attempt := must(begin(t, j)).FinalOn(oncegate.ErrorAs[error](nil))
		_ = book(attempt, db, func(tx *gorm.DB) error {
			return cmp.Or(tx.Create(&booking{Seat: 1}).Error, escape(tx))
		})
		expect(t, name+attempt.Finish(409)+seatsIn(db), name+"incomplete[]")
	}
}

func TestGORMCallMayWriteByItselfButNotRunInAForeignTransaction(t *testing.T) {
	j, db := newBookings(t, "audits")
	audit := func(tx *gorm.DB) error {
		ctx := tx.Statement.Context
		_, err := oncegate.CallOnce(ctx, oncegate.CurrentAttempt(ctx).WithPayload(1), "audit",
			func(context.Context) (bool, error) { return true, db.Create(&booking{Seat: 1}).Error })
		return err
	}
	attempt := must(begin(t, j))
	err := db.Transaction(func(*gorm.DB) error {
		_, err := oncegate.Call(background, attempt, "charge", echoKey)
		return err
	})
	expect(t, errors.Is(err, oncegate.ErrJournal), true)
	expect(t, book(must(begin(t, j)).WithCalls(), db, audit), nil)
	expect(t, seatsIn(db), "[1]")
}

func TestGORMStepHasTheApplicationsIsolationLevel(t *testing.T) {
	needsOneDialect(t)
	j, db := newBookings(t, "levels")
	var level string
	show := func(tx *gorm.DB) error { return tx.Raw(showIsolation).Scan(&level).Error }
	serializable := &sql.TxOptions{Isolation: sql.LevelSerializable}
	expect(t, book(must(begin(t, j)), db, show, serializable), nil)
	expect(t, level, "serializable")
}

func TestGORMCallThatWritesBlocksOnlyAfterARollback(t *testing.T) {
	const digest = "66cbc65f4fad75190163b4c769082992e9b29c552b23417c0755733337ec04ed"
	name := strings.Repeat("c", 121)
	for _, test := range []struct {
		fate                 string
		callError, stepError error
		status               int
		marker, seats        string
	}{
		{"commits", nil, nil, 201, "complete", "[1]"},
		{"declines", &oncegate.FinalError{Type: "Declined"}, nil, 409, "complete", "[]"},
		{"crashes", nil, io.EOF, 500, `blocked; step="` + name[:56] + "~" + digest + `/writes"`,
			"[]"},
	} {
		t.Run(test.fate, func(t *testing.T) {
			j, db := newBookings(t, "call_"+test.fate)
			calls := 0
			work := func(tx *gorm.DB) error {
				charge := func(_ context.Context, seat int, _ string) (int, error) {
					calls++
					return seat, cmp.Or(tx.Create(&booking{Seat: seat}).Error, test.callError)
				}
				_, err := oncegate.CallWith(tx.Statement.Context, name, charge, 1)
				return cmp.Or(err, test.stepError)
			}
			err := book(must(begin(t, j)).WithCalls(), db, work)
			expect(t, errors.Is(err, cmp.Or(test.callError, test.stepError)), true)

			resent := must(begin(t, j))
			err = book(resent.WithCalls(), db, work)
			expect(t, strings.Contains(fmt.Sprint(err), "was rolled back"), test.stepError != nil)
			expect(t, resent.Finish(test.status), test.marker)
			expect(t, calls, 1)
			expect(t, seatsIn(db), test.seats)
		})
	}
}

func TestFrameworksRefuseARunInsideATransaction(t *testing.T) {
	protect := newMiddleware(t)
	j, db := newBookings(t, "enclosed")
	runs := 0
	run := func(ctx context.Context, client *oncegate.Client, options ...oncegate.Option) error {
		pay := func(context.Context, *oncegate.Grant, int) (int, error) {
			runs++
			return 0, nil
		}
		items := []oncegate.Item[string, int]{{Key: fmt.Sprint(t.Name(), since, runs)}}
		return oncegate.RunBatch(ctx, client, "payouts", items, pay, options...)[0].Err
	}
	inTransaction := func(client *oncegate.Client, options ...oncegate.Option) error {
		return db.Transaction(func(*gorm.DB) error { return run(background, client, options...) })
	}
	expect(t, errors.Is(inTransaction(protect.Client), oncegate.ErrRejected), true)
	_, err := oncegate.Transaction(background, must(begin(t, j)), "save",
		func(ctx context.Context, _ *sql.Tx) (int, error) { return 0, run(ctx, protect.Client) })
	expect(t, errors.Is(err, oncegate.ErrRejected), true)
	expect(t, runs, 0)
	expect(t, inTransaction(protect.Client, oncegate.WithOutsideTransaction()), nil)
	expect(t, inTransaction(oncegate.NewInMemory()), nil)
	expect(t, runs, 2)

	protected := protect.Handler(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	post := serveTest(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = db.Transaction(func(*gorm.DB) error {
			protected.ServeHTTP(w, r)
			return nil
		})
	}))
	expect(t, post("/pay", "Idempotency-Key", t.Name()).status, 500)
	expect(t, serveTest(t, protected)("/pay", "Idempotency-Key", t.Name()).status, 200)
}
