// Package hosts answers the core's questions, with one file for each framework, driver or ORM. It
// imports none of them, so it knows them by their names and by reflection.
package hosts

import (
	"context"
	"database/sql"
	"net/http"
	"reflect"
	"regexp"
	"slices"

	"oncegate/internal/core"
)

// All asks each host that can know an answer.
type All struct{}

// drivers has the drivers of database/sql that differ from the default, by their packages.
var drivers = map[string]core.Driver{pqPackage: pqDriver, pgxPackage: pgxDriver}

// transactionFrames are the functions with which libraries run code in a transaction.
var transactionFrames = slices.Concat(gormTransactionFrames, pgxTransactionFrames)

var writePattern = regexp.MustCompile(`(?i)(^|[();]|\*/|\n)\s*(insert|update|delete|merge)\s`)

// Owns implements [core.Host].
func (All) Owns(ctx context.Context) core.Answer {
	switch {
	case core.HasSlot(ctx):
		return core.Yes
	case CurrentStack().Has(workFrame):
		return core.No
	}
	return core.Unknown
}

// Wrote needs the stack, because the step's own work may write while a call is running.
func (All) Wrote(statement string) core.Answer {
	return answer(writePattern.MatchString(statement) && CurrentStack().Has(nestedWorkFrame))
}

// Failed implements [core.Host].
func (All) Failed(handler *core.HandlerState, status int) (core.Answer, error) {
	reason := failure(handler, status, CurrentStack())
	if _, isDoubt := reason.(core.Doubt); isDoubt {
		return core.Unknown, reason
	}
	return answer(reason != nil), reason
}

// failure returns the reason why a response that begins with this stack leaves the outcome unknown.
func failure(h *core.HandlerState, status int, stack CallStack) error {
	if h.HasPanicked.Load() || stack.IsPanicking() {
		return core.ErrPanicked
	}

	var reason error
	switch err := h.Returned.Load(); {
	case status >= http.StatusBadRequest && status < http.StatusInternalServerError:
	case err != nil:
		reason = *err
	case stack.Has(ginEngineFrame) && ginContextIn(h).hidesPanic():
		reason = core.ErrPanicked
	case status != http.StatusOK || h.IsObserved.Load():
	case stack.isAfterGinChain():
		reason = ginContextIn(h).explainSilence()
	case stack.lacksGinEngineFrame():
		reason = errUnknownGin
	}
	if reason == nil && !showsPanics() {
		return errHiddenPanics
	}
	return reason
}

// RequestContext implements [core.Host].
func (All) RequestContext(ctx context.Context) context.Context {
	if request := ginRequestIn(ctx); request != nil {
		return request.Context()
	}
	return nil
}

// Driver implements [core.Host]. A driver that is wrapped, as for tracing, is not recognized.
func (All) Driver(db *sql.DB) core.Driver {
	if value := reflect.Indirect(reflect.ValueOf(db.Driver())); value.IsValid() {
		return drivers[value.Type().PkgPath()]
	}
	return core.Driver{}
}

func answer(isSo bool) core.Answer {
	if isSo {
		return core.Yes
	}
	return core.No
}
