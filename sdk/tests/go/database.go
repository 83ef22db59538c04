package main

import (
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/lib/pq"
	gormmysql "gorm.io/driver/mysql"
	gormpostgres "gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"oncegate"
	"oncegate/oncegorm"
	"oncegate/oncepgx"
)

var (
	background  = context.Background()
	databaseURL = must(url.Parse(os.Getenv("DATABASE_URL")))
	dialects    = map[string]string{"postgresql": "postgres", "mysql": "mysql"}
	dialect     = dialects[databaseURL.Scheme]
)

func dataSource() string {
	if at := databaseURL; dialect == "mysql" {
		return fmt.Sprintf("%s@tcp(%s)%s?interpolateParams=true", at.User, at.Host, at.Path)
	}
	return databaseURL.String() + "?sslmode=disable"
}

func limited(db *sql.DB, size int) *sql.DB {
	db.SetMaxOpenConns(size)
	db.SetMaxIdleConns(size)
	return db
}

func openPool(size int) *sql.DB { return limited(must(sql.Open(dialect, dataSource())), size) }

func openGORM(size int) (*oncegate.Journal, *gorm.DB) {
	dialector := gormpostgres.Open(dataSource())
	if dialect == "mysql" {
		dialector = gormmysql.Open(dataSource())
	}
	db := must(gorm.Open(dialector, &gorm.Config{Logger: logger.Discard, TranslateError: true}))
	limited(must(db.DB()), size)
	return must(oncegorm.OpenJournal(db)), db
}

func openPGX(size int32) *pgxpool.Pool {
	config := must(pgxpool.ParseConfig(dataSource()))
	config.MaxConns = size

	// Behind PgBouncer 1.18, any application of pgx must do without named statements.
	probe := must(pgx.Connect(background, dataSource()))
	defer probe.Close(background)
	var backend uint32
	row := probe.QueryRow(background, "SELECT pg_backend_pid()", pgx.QueryExecModeExec)
	if must(0, row.Scan(&backend)); backend != probe.PgConn().PID() {
		config.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeExec
	}
	return must(pgxpool.NewWithConfig(background, config))
}

type payment struct{ ID, Run string }

func (p payment) statement() string {
	return fmt.Sprintf("INSERT INTO payments (id, run) VALUES ('%s', '%s')", p.ID, p.Run)
}

func (p payment) insert(ctx context.Context, tx *sql.Tx) error {
	_, err := tx.ExecContext(ctx, p.statement())
	return err
}

type (
	// statements is the work of a transaction step, for any library.
	statements func(ctx context.Context, exec func(text string) error) (any, error)
	transactor func(context.Context, *oncegate.Attempt, step, statements) (any, error)
)

// openAdapter returns a journal, and a function that runs its transaction steps in a library.
func openAdapter(name string, size int) (*oncegate.Journal, transactor) {
	switch name {
	case "gorm":
		j, db := openGORM(size)
		limited(j.DB, size)
		return j, withGORM(db)
	case "pgx":
		pool := openPGX(int32(size))
		return oncepgx.NewJournal(pool), withPGX(pool)
	}
	return &oncegate.Journal{DB: openPool(size)}, withSQL(openPool(size))
}

func withSQL(own *sql.DB) transactor {
	return func(ctx context.Context, a *oncegate.Attempt, s step, work statements) (any, error) {
		if s.Calls != nil {
			a = a.WithDB(own, nil)
		}
		return oncegate.Transaction(ctx, a, s.Name,
			func(ctx context.Context, tx *sql.Tx) (any, error) {
				return work(ctx, func(text string) error {
					_, err := tx.ExecContext(ctx, text)
					return err
				})
			})
	}
}

func withGORM(db *gorm.DB) transactor {
	return func(ctx context.Context, a *oncegate.Attempt, s step, work statements) (any, error) {
		return oncegorm.Transaction(ctx, a, s.Name, db,
			func(ctx context.Context, tx *gorm.DB) (any, error) {
				return work(ctx, func(text string) error { return tx.Exec(text).Error })
			})
	}
}

func withPGX(pool *pgxpool.Pool) transactor {
	return func(ctx context.Context, a *oncegate.Attempt, s step, work statements) (any, error) {
		return oncepgx.Transaction(ctx, a, s.Name, pool,
			func(ctx context.Context, tx pgx.Tx) (any, error) {
				return work(ctx, func(text string) error {
					_, err := tx.Exec(ctx, text)
					return err
				})
			})
	}
}
