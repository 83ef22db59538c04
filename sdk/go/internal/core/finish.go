package core

// How an attempt ends, and which marker its response gets.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
)

// transientStatuses are those below 500 after which a client sends its request again.
var transientStatuses = []int{307, 308, 401, 407, 408, 421, 425, 429}

func (a *Attempt) Finish(status int) string {
	marker, _ := a.finish(status)
	return marker
}

// finish also returns the reason for a marker other than complete.
func (a *Attempt) finish(status int) (string, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	isFirst := !a.hasEnded
	isFinal := status < http.StatusInternalServerError &&
		!slices.Contains(transientStatuses, status)
	if a.isRejected && isFirst && isFinal && status >= http.StatusBadRequest {
		a.failure = nil
	}
	if a.rolledBack != "" && isFirst && isFinal {
		// The handler takes this failure for final, so another attempt would not reach the call.
		if skipped := a.checkCallsReached(a.rolledBack); skipped != nil {
			a.fail(skipped)
		}
	}
	if a.hasEnded = true; len(a.slot.header) == 0 {
		if isFirst && isFinal {
			a.warnIfStuck()
		}
		return "", nil
	}
	switch {
	case a.failure != nil:
		// The gateway discards this response, which may be the handler's only report of the error.
		isRoutine := errors.As(a.failure, new(*elsewhere))
		if isFirst && Details(a.failure).Kind == ErrJournal && !isRoutine {
			a.journal.Log().Warn("oncegate: a journal was not finished", "error", a.failure)
		}
	case a.running > 0:
		a.failure = Errorf(ErrJournal, "a step is still running")
	case !isFinal:
		a.failure = Errorf(ErrJournal, "the handler has failed")
	case isFirst:
		if a.fail(a.commit()); a.failure != nil {
			a.journal.Log().Warn("oncegate: a journal was not finished", "error", a.failure)
		}
	}
	if a.failure != nil && isFirst {
		a.awaitRunningSteps()
	}
	return a.marker(status), a.failure
}

// marker describes an attempt that has ended. The caller holds mu.
func (a *Attempt) marker(status int) string {
	isRequired := a.slot.isRequired()
	if a.isUnstarted && isRequired {
		var other *elsewhere
		if errors.As(a.failure, &other) {
			return other.marker
		}
		return a.reporter.appendTo(markerIncomplete + "; unstarted")
	}

	marker := markerComplete
	switch {
	case a.failure != nil:
		marker = cmp.Or(a.blocked, markerIncomplete)
	case a.startsOver:
		marker += "; start-over"
	case status < http.StatusMultipleChoices || a.slot.isWorker:
		// A worker's outcome is stored with 200, so it is never released.
	case a.ledger.hasEffects() && (isRequired || !a.ledger.looksLikeDecline(status)):
		marker = markerEffects
	}
	if isRequired {
		marker += fmt.Sprintf("; database=%q", a.request.database)
	}
	return a.reporter.appendTo(marker)
}

// warnIfStuck tells of a failure that only a journal would expose. The caller holds mu.
func (a *Attempt) warnIfStuck() {
	if a.failure != nil || a.running > 0 {
		a.journal.Log().Warn("oncegate: with a journal, this request would stay unfinished "+
			"whatever its response; if the step's error proves that it had no effect, "+
			"return an oncegate.FinalError, or use FinalOn",
			"error", cmp.Or(a.failure, Errorf(ErrJournal, "a step is still running")))
	}
}

func (a *Attempt) commit() error {
	if err := a.checkAllVisited(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), recordTimeout)
	defer cancel()
	return asHolder(a.journal.pool().changes(ctx, sqlFinish, a.values))
}
