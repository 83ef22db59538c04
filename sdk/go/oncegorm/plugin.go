package oncegorm

import (
	"errors"
	"regexp"

	"gorm.io/gorm"

	"oncegate"
)

// plugin refuses the writes that a step's work makes outside its transaction, as through a global
// handle. They would commit by themselves, and a crash would repeat them.
type plugin struct{}

// Name implements [gorm.Plugin].
func (plugin) Name() string { return "oncegate" }

// Initialize implements [gorm.Plugin].
func (plugin) Initialize(db *gorm.DB) error {
	const name = "oncegate:guard"
	callbacks := db.Callback()
	return errors.Join(
		callbacks.Create().Before("gorm:before_create").Register(name, guardWrite),
		callbacks.Update().Before("gorm:before_update").Register(name, guardWrite),
		callbacks.Delete().Before("gorm:before_delete").Register(name, guardWrite),
		callbacks.Raw().Before("gorm:raw").Register(name, guardWrite),
		callbacks.Query().Before("gorm:query").Register(name, guardQuery),
		callbacks.Row().Before("gorm:row").Register(name, guardQuery),
	)
}

func guardWrite(db *gorm.DB) {
	if !keepInStep(db) && !db.DryRun {
		_ = db.AddError(oncegate.CheckOutsideStep(db.Statement.Context))
	}
}

// rawWrite matches a write that returns rows, such as INSERT … RETURNING, also in a WITH clause.
var rawWrite = regexp.MustCompile(`(?i)(^|[();]|\*/|\n)\s*(insert|update|delete|merge|call)\s`)

func guardQuery(db *gorm.DB) {
	if !keepInStep(db) && rawWrite.MatchString(db.Statement.SQL.String()) {
		guardWrite(db)
	}
}

// keepInStep reports whether the statement comes from a step's handle. A plugin that routes
// statements to replicas does not know that handle for a transaction, so its choice is undone.
func keepInStep(db *gorm.DB) bool {
	step, isInStep := db.Config.ConnPool.(*stepPool)
	if _, isSavepoint := db.Statement.ConnPool.(*savepoint); isInStep && !isSavepoint {
		db.Statement.ConnPool = step
	}
	return isInStep
}
