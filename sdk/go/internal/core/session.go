package core

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"regexp"
)

// PostgreSQL's error codes.
const (
	divisionByZero       = "22012"
	inFailedTransaction  = "25P02"
	serializationFailure = "40001"
	undefinedColumn      = "42703"
)

var (
	mysqlVersion  = regexp.MustCompile(`^[0-9]`)
	missingColumn = regexp.MustCompile(`column ["'](provider_key|error|parent|payload)["']`)
	missingTable  = regexp.MustCompile(`oncegate_[a-z]+["'] does(n't| not) exist`)
)

// session runs statements on a connection or in a transaction.
type session struct {
	pool *pool
	on   interface {
		ExecContext(context.Context, string, ...any) (sql.Result, error)
		QueryContext(context.Context, string, ...any) (*sql.Rows, error)
		QueryRowContext(context.Context, string, ...any) *sql.Row
	}
}

// dialect asks the server once, because a driver may be wrapped, as it is for tracing.
func (db session) dialect(ctx context.Context) (*dialect, error) {
	if known := db.pool.dialect.Load(); known != nil {
		return known, nil
	}
	var version string
	if err := db.on.QueryRowContext(ctx, "SELECT version()").Scan(&version); err != nil {
		return nil, databaseError(err)
	}
	found := postgres
	if mysqlVersion.MatchString(version) {
		found = mysql
	}
	db.pool.dialect.Store(found)
	return found, nil
}

func (db session) bind(d *dialect, s statement, values Object) (string, []any) {
	if host.Driver(db.pool.db).NeedsLiterals {
		return interpolate(s, values), nil
	}
	return d.bind(s, values)
}

// run returns the number of rows that the statement changed.
func (db session) run(ctx context.Context, s statement, values Object) (int64, error) {
	d, err := db.dialect(ctx)
	if err != nil {
		return 0, err
	}
	text, arguments := db.bind(d, s, values)
	var result sql.Result
	err = withEitherView(text, func(text string) (err error) {
		result, err = db.on.ExecContext(ctx, text, arguments...)
		return err
	})
	if err != nil {
		return 0, databaseError(err)
	}
	count, err := result.RowsAffected()
	return count, databaseError(err)
}

func (db session) changes(ctx context.Context, s statement, values Object) (bool, error) {
	count, err := db.run(ctx, s, values)
	return count > 0, err
}

// each calls visit after it has scanned each row.
func (db session) each(
	ctx context.Context, s statement, values Object, visit func(), into ...any,
) error {
	d, err := db.dialect(ctx)
	if err != nil {
		return err
	}
	text, arguments := db.bind(d, s, values)
	return databaseError(withEitherView(text, func(text string) error {
		rows, err := db.on.QueryContext(ctx, text, arguments...)
		if err != nil {
			return err
		}
		defer rows.Close()
		for ; rows.Next(); visit() {
			if err := rows.Scan(into...); err != nil {
				return err
			}
		}
		return rows.Err()
	}))
}

// scan leaves its target unchanged if there is no row.
func (db session) scan(ctx context.Context, s statement, values Object, into any) error {
	return db.each(ctx, s, values, func() {}, into)
}

// restore gives a MySQL session its settings back, or else removes it from its pool.
func restore(ctx context.Context, conn *sql.Conn, settings string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), repeatPeriod)
	defer cancel()
	if _, err := conn.ExecContext(ctx, settings); err != nil {
		discard(conn)
	}
}

func discard(conn *sql.Conn) {
	_ = conn.Raw(func(any) error { return driver.ErrBadConn })
}

// sqlState returns the code of a driver's error, or "".
func sqlState(err error) string {
	var coded interface{ SQLState() string }
	if errors.As(err, &coded) {
		return coded.SQLState()
	}
	return ""
}

func lacksColumns(err error) bool {
	return sqlState(err) == undefinedColumn ||
		err != nil && missingColumn.MatchString(err.Error())
}

func databaseError(err error) error {
	if err == nil {
		return nil
	}
	if lacksColumns(err) {
		err = fmt.Errorf("%w; %s", err, migrationAdvice)
	} else if missingTable.MatchString(err.Error()) {
		err = fmt.Errorf("%w; %s", err, tablesAdvice)
	}
	return &Error{Kind: ErrJournal, cause: err}
}
