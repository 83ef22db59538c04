package oncegate

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
)

// transientStatuses are those below 500 after which a client sends its request again.
var transientStatuses = []int{307, 308, 401, 407, 408, 421, 425, 429}

// Attempt is one execution of a request. Run its steps with [Call], [CallOnce] and [Transaction];
// independent ones may run on several goroutines. Once a step has failed with an error that is not
// final, the attempt starts no other and cannot finish.
type Attempt struct {
	*progress
	rules []ErrorRule
}

// progress is what the views of an attempt share.
type progress struct {
	journal *Journal
	// header is nil if the request has no journal, so that nothing is recorded.
	header []string
	// depth is the workDepth at which the attempt began.
	depth int

	// These are constant once the attempt has begun.
	request    *journalRequest
	values     object
	record     *JournalRecord
	isFinished bool

	reporter reporter

	mu      sync.Mutex
	visited map[string]bool
	// The running steps include those that are waiting for a recorded one.
	running, waiting int
	// changed is closed and replaced when a step enters or leaves.
	changed  chan struct{}
	tally    tally
	hasEnded bool
	failure  error
	// isRejected is set if the only failure is a rollback, with nothing else started.
	isRejected bool
	// blocked is the marker of an attempt that needs an operator.
	blocked string
}

// tally counts the steps that have an outcome.
type tally struct{ calls, transactions, finalErrors int }

// marker returns the marker of a finished attempt.
func (t tally) marker(status int) string {
	isDecline := status == http.StatusPaymentRequired &&
		(t.calls == 0 || t.calls == 1 && t.finalErrors == 0)
	if status >= http.StatusMultipleChoices && t.calls+t.transactions > 0 && !isDecline {
		return markerComplete + "; effects"
	}
	return markerComplete
}

// BeginWork begins the attempt of a worker. [Run] finishes it when the work returns.
func (j *Journal) BeginWork(ctx context.Context, grant *Grant) (*Attempt, error) {
	if grant == nil || grant.slot == nil {
		return nil, errorf(ErrJournal, "the grant is not a worker's; HTTP handlers call Begin")
	}
	return grant.slot.begin(ctx, j)
}

// BeginHeader begins an attempt in a server other than net/http, from the request's
// Idempotency-Journal lines. Call [Attempt.Finish] for every response, even if this fails.
func (j *Journal) BeginHeader(ctx context.Context, lines []string) (*Attempt, error) {
	return (&attemptSlot{header: lines}).begin(ctx, j)
}

// Finish ends the attempt, and returns the Idempotency-Journal header for a response with this
// status, or "" if the request has no journal. Only the callers of [Journal.BeginHeader] need it.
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
	if a.hasEnded = true; len(a.header) == 0 {
		if isFirst && isFinal {
			a.warnIfStuck()
		}
		return "", nil
	}
	switch {
	case a.failure != nil:
	case a.running > 0:
		a.failure = errorf(ErrJournal, "a step is still running")
	case !isFinal:
		a.failure = errorf(ErrJournal, "the handler has failed")
	case isFirst:
		if a.fail(a.commit()); a.failure != nil {
			a.journal.log().Warn("oncegate: a journal was not finished", "error", a.failure)
		}
	}
	if a.failure != nil {
		if isFirst {
			a.awaitRunningSteps()
		}
		return a.reporter.appendTo(cmp.Or(a.blocked, markerIncomplete)), a.failure
	}
	return a.reporter.appendTo(a.tally.marker(status)), nil
}

// warnIfStuck tells of a failure that only a journal would expose. The caller holds mu.
func (a *Attempt) warnIfStuck() {
	if a.failure != nil || a.running > 0 {
		a.journal.log().Warn("oncegate: with a journal, this request would stay unfinished "+
			"whatever its response; if the step's error proves that it had no effect, use FinalOn",
			"error", cmp.Or(a.failure, errorf(ErrJournal, "a step is still running")))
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

// fail keeps the first error. The caller holds mu.
func (a *Attempt) fail(err error) {
	a.failure, a.isRejected = cmp.Or(a.failure, err), false
	a.reporter.fail("", err)
	if block := blockOf(err); block != nil && a.blocked == "" {
		if a.blocked = markerBlocked; stepName.MatchString(block.Step) {
			a.blocked += fmt.Sprintf("; step=%q", block.Step)
		}
	}
}

func (a *Attempt) begin(ctx context.Context) (err error) {
	if len(a.header) == 0 {
		return nil
	}
	if a.request, err = parseJournalRequest(strings.Join(a.header, ", ")); err != nil {
		return err
	}
	a.reporter.update(func(r *report) {
		r.isWanted, r.Verify = a.request.wantsReport, a.request.isVerified
	})
	if a.values, err = a.request.newAttempt(); err != nil {
		return err
	}
	if err = a.take(ctx); err == nil {
		a.reporter.update(func(r *report) { r.begin(a.record) })
	}
	return err
}

// take creates the request's journal or takes it over.
func (a *Attempt) take(ctx context.Context) (err error) {
	mayBeNew := a.request.finished == 0
	changes := func(next statement) (isChanged bool) {
		if err == nil {
			isChanged, err = a.journal.pool().changes(ctx, next, a.values)
		}
		return isChanged
	}
	a.record = &JournalRecord{State: "open", began: a.request.since}
	if mayBeNew && changes(sqlCreate) {
		return nil
	}
	if a.request.isReleased {
		changes(sqlRevive)
	}
	if !changes(sqlTakeOver) && mayBeNew && changes(sqlReplace) {
		changes(sqlClear)
	}
	if err != nil {
		return err
	}
	found, err := a.journal.load(ctx, a.request.key)
	switch {
	case err == nil && found.isBehind(a.request):
		return blocked("", "behind", "finished steps are missing; is this the same database?")
	case found == nil && (changes(sqlCreate) || err != nil):
		return err
	case found == nil:
		return blocked("", "pruned", "the request is older than the retention, and has no journal")
	case found.State == "closed":
		return blocked("", "closed", "an operator has closed the journal")
	case found.since > a.request.since || found.digest != a.request.digest:
		return blocked("", "reused", "the journal belongs to another request")
	}
	a.record, a.isFinished = found, found.State == "finished"
	return asHolder(a.holds(found), nil)
}

func (a *Attempt) holds(found *JournalRecord) bool {
	return found != nil && found.holder.String == a.values["attempt"]
}

func asHolder(isHolder bool, err error) error {
	if err == nil && !isHolder {
		return errorf(ErrSuperseded, "another attempt or an operator has taken the journal")
	}
	return err
}

func (j *Journal) log() *slog.Logger { return cmp.Or(j.Logger, slog.Default()) }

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
	block, _ := details(err).cause.(*BlockedError)
	return block
}

// attemptSlot passes an attempt from the handler that begins it to the code that finishes it.
type attemptSlot struct {
	header   []string
	mu       sync.Mutex
	isSealed bool
	attempt  *Attempt
}

func (s *attemptSlot) begin(ctx context.Context, j *Journal) (*Attempt, error) {
	// Beginning counts as a running step, so that a concurrent response cannot finish the attempt.
	a := &Attempt{progress: &progress{
		journal: j, header: s.header, depth: workDepth(), record: &JournalRecord{},
		visited: map[string]bool{}, running: 1, changed: make(chan struct{}),
	}}
	if s.fill(a) != a {
		return nil, errorf(ErrJournal, "the request already has an attempt or a response")
	}
	err := a.begin(ctx)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.running--
	a.announce()
	a.fail(err)
	return a, err
}

// fill seals the slot, and returns its attempt.
func (s *attemptSlot) fill(a *Attempt) *Attempt {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isSealed {
		s.attempt, s.isSealed = a, true
	}
	return s.attempt
}

// seal keeps an attempt from beginning later, and reports whether one has begun.
func (s *attemptSlot) seal() bool { return s.fill(nil) != nil }

// blame names the handler's own failure in the report.
func (s *attemptSlot) blame(err error) {
	if s.seal() {
		s.attempt.reporter.fail("", err)
	}
}

// review follows a handler that has no journal, whose status is not observed.
func (s *attemptSlot) review() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.attempt; a != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		if !a.isRejected {
			a.warnIfStuck()
		}
	}
}

func (s *attemptSlot) finish(status int) (string, error) {
	if !s.seal() {
		return "", nil
	}
	return s.attempt.finish(status)
}
