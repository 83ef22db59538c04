package oncegorm

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"gorm.io/gorm"

	"oncegate"
)

// database/sql keeps only two idle connections, so concurrent requests would keep reconnecting.
const (
	idleConnections = 16
	idlePeriod      = time.Minute
)

// OpenJournal opens a journal in the database of db, with a pool of its own, and creates its tables
// if they are missing. Call it at start-up, with every handle that the application has from
// [gorm.Open]. Those handles then refuse writes that a step's work makes outside its transaction.
func OpenJournal(db *gorm.DB, others ...*gorm.DB) (*oncegate.Journal, error) {
	for _, handle := range append([]*gorm.DB{db}, others...) {
		if err := handle.Use(plugin{}); err != nil && !errors.Is(err, gorm.ErrRegistered) {
			return nil, fmt.Errorf("oncegorm: cannot guard a handle: %w", err)
		}
	}
	pool, err := openSecondPool(db)
	if err != nil {
		return nil, fmt.Errorf("oncegorm: cannot open the journal's pool: %w", err)
	}
	journal := &oncegate.Journal{DB: pool}
	if err := journal.CreateTables(context.Background()); err != nil {
		_ = pool.Close()
		return nil, fmt.Errorf("oncegorm: cannot create the journal's tables: %w", err)
	}
	return journal, nil
}

// MustOpenJournal is [OpenJournal] for a program that cannot start without it. It panics on error.
func MustOpenJournal(db *gorm.DB, others ...*gorm.DB) *oncegate.Journal {
	journal, err := OpenJournal(db, others...)
	if err != nil {
		panic(err)
	}
	return journal
}

func openSecondPool(db *gorm.DB) (*sql.DB, error) {
	first, err := db.DB()
	if err != nil {
		return nil, err
	}
	// After a failed ping, GORM would close a pool that may turn out to be the application's.
	reopened, err := gorm.Open(db.Dialector, &gorm.Config{DisableAutomaticPing: true})
	if err != nil {
		return nil, err
	}
	second, err := reopened.DB()
	if err != nil {
		return nil, err
	}
	if second == first {
		return nil, errors.New("the journal needs a pool of its own, but the handle was opened " +
			"with a Conn; pass one that was opened with a DSN first, and then this one")
	}
	second.SetMaxIdleConns(idleConnections)
	second.SetConnMaxIdleTime(idlePeriod)
	second.SetMaxOpenConns(first.Stats().MaxOpenConnections)
	return second, nil
}
