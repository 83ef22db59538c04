package oncegate

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"
)

// statement is SQL in the notation of the journal contract, with named parameters.
type statement string

// dialect is what differs between databases.
type dialect struct {
	now      string
	variants map[statement]*strings.Replacer
	// translations maps each statement that has run to its translation.
	translations sync.Map
}

// translation is a statement as a driver takes it, with the names of its parameters in order.
type translation struct {
	text  string
	names []string
}

var (
	postgres = &dialect{
		now: "CAST(extract(epoch FROM clock_timestamp()) * 1000 AS bigint)",
		variants: map[statement]*strings.Replacer{
			// The commit of sqlStart or sqlFinish syncs this row before anything relies on it.
			sqlCreate: strings.NewReplacer("ON CONFLICT",
				"AND set_config('synchronous_commit', 'off', true) IS NOT NULL ON CONFLICT"),
		},
	}
	mysql = &dialect{
		now: "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000)",
		variants: map[statement]*strings.Replacer{
			sqlCreate: strings.NewReplacer("INSERT", "INSERT IGNORE", "WHERE", "FROM DUAL WHERE",
				"ON CONFLICT DO NOTHING", ""),
			sqlFail:    sharedLock,
			sqlDiscard: sharedLock,
			sqlRestart: sharedLock,
			sqlSettle:  sharedLock,
			sqlRenew:   sharedLock,
			sqlForget:  sharedLock,
		},
	}
	// With FOR UPDATE in its subquery, MySQL's DELETE also removes the journal.
	sharedLock = strings.NewReplacer("FOR UPDATE", "LOCK IN SHARE MODE")

	placeholder   = regexp.MustCompile(`:[a-z_]+`)
	mysqlVersion  = regexp.MustCompile(`^[0-9]`)
	missingColumn = regexp.MustCompile(`column ["'](provider_key|error)["']`)
)

// withLimit makes PostgreSQL do the work of sqlLimit in the statement that starts a step.
func withLimit(start statement) statement {
	limit := strings.Replace(string(sqlLimit), "SELECT", "AND", 1) + " IS NOT NULL FOR UPDATE"
	return statement(strings.Replace(string(start), "FOR UPDATE", limit, 1))
}

func (d *dialect) bind(s statement, values object) (text string, arguments []any) {
	found, isKnown := d.translations.Load(s)
	if !isKnown {
		found, _ = d.translations.LoadOrStore(s, d.translate(s))
	}
	translated := found.(translation)
	for _, name := range translated.names {
		arguments = append(arguments, values[name])
	}
	return translated.text, arguments
}

func (d *dialect) translate(s statement) translation {
	var names []string
	text := string(s)
	if d.variants[s] != nil {
		text = d.variants[s].Replace(text)
	}
	text = placeholder.ReplaceAllStringFunc(text, func(name string) string {
		if names = append(names, name[1:]); d == mysql {
			return "?"
		}
		return "$" + strconv.Itoa(len(names))
	})
	return translation{strings.TrimSpace(strings.ReplaceAll(text, "NOW_MS", d.now)), names}
}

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

// run returns the number of rows that the statement changed.
func (db session) run(ctx context.Context, s statement, values object) (int64, error) {
	d, err := db.dialect(ctx)
	if err != nil {
		return 0, err
	}
	text, arguments := d.bind(s, values)
	result, err := db.on.ExecContext(ctx, text, arguments...)
	if err != nil {
		return 0, databaseError(err)
	}
	count, err := result.RowsAffected()
	return count, databaseError(err)
}

func (db session) changes(ctx context.Context, s statement, values object) (bool, error) {
	count, err := db.run(ctx, s, values)
	return count > 0, err
}

// each calls visit after it has scanned each row.
func (db session) each(
	ctx context.Context, s statement, values object, visit func(), into ...any,
) error {
	d, err := db.dialect(ctx)
	if err != nil {
		return err
	}
	text, arguments := d.bind(s, values)
	rows, err := db.on.QueryContext(ctx, text, arguments...)
	if err != nil {
		return databaseError(err)
	}
	defer rows.Close()
	for ; rows.Next(); visit() {
		if err := rows.Scan(into...); err != nil {
			return databaseError(err)
		}
	}
	return databaseError(rows.Err())
}

// scan leaves its target unchanged if there is no row.
func (db session) scan(ctx context.Context, s statement, values object, into any) error {
	return db.each(ctx, s, values, func() {}, into)
}

// override sets a timeout of a MySQL session, until a call of restore.
func (db session) override(ctx context.Context, variable string, limit time.Duration) error {
	const format = "SET @oncegate_saved = @@session.%[1]s, SESSION %[1]s = %[2]d"
	seconds := int64((limit + time.Second - 1) / time.Second)
	_, err := db.on.ExecContext(ctx, fmt.Sprintf(format, variable, seconds))
	return databaseError(err)
}

// restore undoes override, or else removes the connection from its pool.
func restore(ctx context.Context, conn *sql.Conn, variable string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), repeatPeriod)
	defer cancel()
	if _, err := conn.ExecContext(ctx, "SET SESSION "+variable+" = @oncegate_saved"); err != nil {
		_ = conn.Raw(func(any) error { return driver.ErrBadConn })
	}
}

func lacksColumns(err error) bool {
	var coded interface{ SQLState() string }
	const undefinedColumn = "42703"
	return errors.As(err, &coded) && coded.SQLState() == undefinedColumn ||
		err != nil && missingColumn.MatchString(err.Error())
}

func databaseError(err error) error {
	if err == nil {
		return nil
	}
	if lacksColumns(err) {
		err = fmt.Errorf("%w; %s", err, migrationAdvice)
	}
	return &Error{Kind: ErrJournal, cause: err}
}
