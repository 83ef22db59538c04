package core

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
)

type Attempt struct {
	*progress

	// Each view has its own copy of these.
	rules       []ErrorRule
	allowsCalls bool
	payload     *any
	db          *sql.DB
	txOptions   *sql.TxOptions
	isAdapted   bool
}

// isStrict reports whether a doubtful step is refused. Other handlers predate those checks and may
// be correct, so they get a warning.
func (a *Attempt) isStrict() bool {
	return a.slot.isRequired() || a.allowsCalls || a.db != nil || a.isAdapted
}

// progress is what the views of an attempt share.
type progress struct {
	journal *Journal
	slot    *Slot
	// request is nil if nothing is recorded.
	request      *journalRequest
	beginContext context.Context
	// depth is the Depth of the place at which the attempt began.
	depth int

	// These are constant once the attempt has begun.
	values     Object
	record     *JournalRecord
	isFinished bool
	hasCreated bool

	reporter            reporter
	hasRaisedFinalError atomic.Bool
	// hasOverlapped is set once two steps have run side by side.
	hasOverlapped atomic.Bool
	// ownWrites has the names of the rows of kindWrites that this attempt has inserted.
	ownWrites sync.Map

	mu      sync.Mutex
	visited map[string]bool
	ledger  ledger
	nested  map[string]nestedCall
	// parents are the running transaction steps that admit calls.
	parents map[*step]bool
	// The running steps include those that are waiting for a recorded one.
	running, waiting int
	// changed is closed and replaced when a step enters or leaves.
	changed     chan struct{}
	isBeginning bool
	hasEnded    bool
	startsOver  bool
	failure     error
	// isUnstarted is set if the database failed while the attempt began.
	isUnstarted bool
	// isRejected is set if the only failure is a rollback, and nothing has taken effect.
	isRejected bool
	// rolledBack names a step with calls whose rollback is the only failure. It may run again.
	rolledBack string
	// blocked is the marker of an attempt that needs an operator.
	blocked string
}

func newAttempt(ctx context.Context, j *Journal, slot *Slot) *Attempt {
	return &Attempt{progress: &progress{
		journal:      j,
		slot:         slot,
		request:      slot.request,
		beginContext: ctx,
		depth:        host.Place().Depth,
		record:       &JournalRecord{},
		visited:      map[string]bool{},
		ledger:       ledger{},
		nested:       map[string]nestedCall{},
		parents:      map[*step]bool{},
		changed:      make(chan struct{}),
	}}
}

func (j *Journal) BeginHeader(ctx context.Context, lines []string) (*Attempt, error) {
	// A wrapper that missed this attempt would report that none has begun.
	if slot := ValueIn[*Slot](ctx, ambientKey{}); slot.serves(lines) && slot.isRequired() {
		return slot.Begin(ctx, j)
	}
	watchedSlots.disclaim(lines)
	return newSlot(j, lines).Begin(ctx, j)
}

// fail keeps the first error. The caller holds mu.
func (a *Attempt) fail(err error) {
	a.failure = cmp.Or(a.failure, err)
	a.isRejected = false
	a.rolledBack = ""
	a.reporter.fail("", err)
	if block := blockOf(err); block != nil && a.blocked == "" {
		if a.blocked = markerBlocked; stepName.MatchString(block.Step) {
			a.blocked += fmt.Sprintf("; step=%q", block.Step)
		}
	}
}

// Log returns the journal's logger, or the default one.
func (j *Journal) Log() *slog.Logger { return cmp.Or(j.Logger, slog.Default()) }

// BlockedError is the cause of an [ErrBlocked].
type BlockedError struct {
	// Step is empty if the attempt could not begin.
	Step string
	// word stands for the reason in reports.
	word, reason string
}

func (e *BlockedError) Error() string {
	if e.Step == "" {
		return e.reason
	}
	return fmt.Sprintf("step %q: %s", e.Step, e.reason)
}

func blocked(step, word, reason string) error {
	return &Error{Kind: ErrBlocked, cause: &BlockedError{step, word, reason}}
}

func blockOf(err error) *BlockedError {
	block, _ := Details(err).cause.(*BlockedError)
	return block
}
