package oncegorm

import (
	"database/sql"
	"errors"
	"fmt"

	"gorm.io/gorm"

	"oncegate"
)

// NewJournal opens a journal with a pool of its own, from a dialector such as postgres.Open(dsn).
// Call it at start-up, with every handle that the application has from [gorm.Open]. Those handles
// then refuse the writes that a step's work makes outside its transaction.
func NewJournal(primary gorm.Dialector, handles ...*gorm.DB) (*oncegate.Journal, error) {
	pool, err := openPool(primary)
	if err != nil {
		return nil, fmt.Errorf("oncegorm: cannot open the journal's pool: %w", err)
	}
	for _, db := range handles {
		if theirs, _ := db.DB(); theirs == pool {
			return nil, errors.New("oncegorm: the journal needs a pool of its own, " +
				"but the dialector's Conn is the application's")
		}
		if err := db.Use(plugin{}); err != nil && !errors.Is(err, gorm.ErrRegistered) {
			return nil, fmt.Errorf("oncegorm: cannot guard a handle: %w", err)
		}
	}
	return &oncegate.Journal{DB: pool}, nil
}

func openPool(dialector gorm.Dialector) (*sql.DB, error) {
	db, err := gorm.Open(dialector)
	if err != nil {
		return nil, err
	}
	return db.DB()
}
