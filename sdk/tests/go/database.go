package main

import (
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"os"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jinzhu/gorm"
	_ "github.com/lib/pq"
)

var (
	databaseURL = must(url.Parse(os.Getenv("DATABASE_URL")))
	dialect     = map[string]string{"postgresql": "postgres", "mysql": "mysql"}[databaseURL.Scheme]
)

func openPool(size int) *sql.DB {
	source := databaseURL.String() + "?sslmode=disable&binary_parameters=yes"
	if at := databaseURL; dialect == "mysql" {
		source = fmt.Sprintf("%s@tcp(%s)%s?interpolateParams=true", at.User, at.Host, at.Path)
	}
	db := must(sql.Open(dialect, source))
	db.SetMaxOpenConns(size)
	db.SetMaxIdleConns(size)
	return db
}

type payment struct{ ID, Run string }

func (p payment) insert(ctx context.Context, tx *sql.Tx) error {
	if os.Getenv("ADAPTER") == "gorm" {
		return must(gorm.Open(dialect, tx)).LogMode(false).Create(&p).Error
	}
	values := map[string]string{"postgres": "($1, $2)", "mysql": "(?, ?)"}[dialect]
	_, err := tx.ExecContext(ctx, "INSERT INTO payments (id, run) VALUES "+values, p.ID, p.Run)
	return err
}
