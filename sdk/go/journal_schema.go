package oncegate

import (
	"context"
	"database/sql"
	"slices"
	"strings"
	"time"
)

const (
	migrationAdvice = "final errors and your own provider keys need these columns " +
		"(in MySQL, use longtext for text):" + sqlAddColumns
	migrationTries = 3
)

// CreateTables creates the tables if they are missing. It adds the columns that older tables lack,
// or logs the statements for that if it cannot. Replicas may call it together.
func (j *Journal) CreateTables(ctx context.Context) (err error) {
	for range migrationTries {
		var columns []string
		if columns, err = j.columns(ctx); err != nil {
			return err
		}
		if len(columns) == 0 {
			return j.createTables(ctx)
		}
		if err = j.addColumns(ctx, columns); err == nil {
			return nil
		}
	}
	j.log().Warn("oncegate: "+migrationAdvice, "error", err)
	return nil
}

func (j *Journal) columns(ctx context.Context) (names []string, err error) {
	err = j.pool().use(ctx, func(db session) error {
		d, err := db.dialect(ctx)
		if err != nil {
			return err
		}
		var name string
		list := map[*dialect]statement{postgres: sqlColumns, mysql: sqlColumnsMySQL}[d]
		return db.each(ctx, list, nil, func() { names = append(names, name) }, &name)
	})
	return names, err
}

func (j *Journal) createTables(ctx context.Context) error {
	if j.pool().dialect.Load() == mysql {
		return j.define(ctx, JournalSchemaMySQL)
	}
	return j.define(ctx, string(sqlLockSchema)+";"+JournalSchema)
}

func (j *Journal) addColumns(ctx context.Context, existing []string) error {
	script := ""
	for _, line := range strings.Split(strings.TrimSpace(sqlAddColumns), "\n") {
		if column := strings.Fields(line)[5]; !slices.Contains(existing, column) {
			script += line
		}
	}
	switch {
	case script == "":
		return nil
	case j.pool().dialect.Load() == mysql:
		return j.define(ctx, strings.ReplaceAll(script, " text", " longtext"))
	}
	return j.define(ctx, "SET LOCAL lock_timeout = '2s';"+script)
}

// define runs a script that changes the schema.
func (j *Journal) define(ctx context.Context, script string) error {
	return j.pool().transact(ctx, func(conn *sql.Conn, tx *sql.Tx) error {
		db := session{j.pool(), tx}
		if db.pool.dialect.Load() == mysql && script != JournalSchemaMySQL {
			defer restore(ctx, conn, "lock_wait_timeout")
			defer tx.Rollback() // The connection cannot be closed during a transaction.
			if err := db.override(ctx, "lock_wait_timeout", 2*time.Second); err != nil {
				return err
			}
		}
		for _, next := range strings.Split(strings.TrimRight(script, ";\n"), ";") {
			if _, err := db.run(ctx, statement(next), nil); err != nil {
				return err
			}
		}
		return databaseError(tx.Commit())
	})
}
