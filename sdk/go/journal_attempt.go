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
	"time"
)

// recordTimeout bounds the statements that must outlast the handler's context.
const recordTimeout = 30 * time.Second

// transientStatuses are those below 500 after which a client sends its request again.
var transientStatuses = []int{307, 308, 401, 407, 408, 421, 425, 429}

// Attempt is one execution of a request. Run its steps one after the other, with [Call], [CallOnce]
// and [Transaction]. Once one of them has failed, the attempt runs no other and cannot finish.
type Attempt struct {
	journal *Journal
	// header is nil if the request has no journal, so that nothing is recorded.
	header []string

	// These belong to the goroutine that set isBusy.
	request *journalRequest
	values  object
	record  *JournalRecord
	visited map[string]bool

	mu       sync.Mutex
	isBusy   bool
	hasEnded bool
	failure  error
	// blocked is the marker of an attempt that needs an operator.
	blocked string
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
	if a.hasEnded = true; len(a.header) == 0 {
		return "", nil
	}
	switch {
	case a.failure != nil:
	case a.isBusy:
		a.fail(errorf(ErrJournal, "a step is still running"))
	case status >= http.StatusInternalServerError || slices.Contains(transientStatuses, status):
		a.fail(errorf(ErrJournal, "the handler has failed"))
	case isFirst:
		if a.fail(a.commit()); a.failure != nil {
			a.journal.log().Warn("oncegate: a journal was not finished", "error", a.failure)
		}
	}
	if a.failure != nil {
		return cmp.Or(a.blocked, markerIncomplete), a.failure
	}
	return markerComplete, nil
}

func (a *Attempt) commit() error {
	if err := a.checkAllVisited(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), recordTimeout)
	defer cancel()
	return asHolder(sqlFinish.changes(ctx, a.journal.DB, a.values))
}

// fail keeps the first error. The caller holds mu.
func (a *Attempt) fail(err error) {
	a.failure = cmp.Or(a.failure, err)
	if block, isBlock := details(err).cause.(*BlockedError); isBlock && a.blocked == "" {
		if a.blocked = markerBlocked; stepName.MatchString(block.Step) {
			a.blocked += fmt.Sprintf("; step=%q", block.Step)
		}
	}
}

// exclusively runs one action at a time. An error or a panic fails the attempt.
func (a *Attempt) exclusively(action func() error) (err error) {
	a.mu.Lock()
	if a.hasEnded {
		a.fail(errorf(ErrJournal, "the attempt has ended; run every step before responding"))
	} else if a.isBusy {
		a.fail(errorf(ErrJournal, "another step is still running"))
	}
	err, a.isBusy = a.failure, true
	if a.mu.Unlock(); err != nil {
		return err
	}
	err = errorf(ErrWork, "a step panicked")
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.isBusy = false
		a.fail(err)
	}()
	return action()
}

func (a *Attempt) begin(ctx context.Context) (err error) {
	if len(a.header) == 0 {
		return nil
	}
	if a.request, err = parseJournalRequest(strings.Join(a.header, ", ")); err != nil {
		return err
	}
	if a.values, err = a.request.newAttempt(); err != nil {
		return err
	}
	changes := func(next statement) (isChanged bool) {
		if err == nil {
			isChanged, err = next.changes(ctx, a.journal.DB, a.values)
		}
		return isChanged
	}
	a.record = &JournalRecord{State: "open", began: a.request.since}
	if changes(sqlCreate) {
		return nil
	}
	if !changes(sqlTakeOver) && changes(sqlReplace) {
		changes(sqlClear)
	}
	if err != nil {
		return err
	}
	found, err := a.journal.load(ctx, a.request.key)
	switch {
	case found == nil && (changes(sqlCreate) || err != nil):
		return err
	case found == nil:
		return blocked("", "the request is older than the retention, and has no journal")
	case found.State == "closed":
		return blocked("", "an operator has closed the journal")
	case found.since > a.request.since || found.digest != a.request.digest:
		return blocked("", "the journal belongs to another request")
	}
	return a.adopt(found, nil)
}

// adopt continues from a loaded journal, if this attempt holds it.
func (a *Attempt) adopt(found *JournalRecord, err error) error {
	a.record = found
	return asHolder(found != nil && found.holder.String == a.values["attempt"], err)
}

func (a *Attempt) checkAllVisited() error {
	for _, step := range a.record.Steps {
		if !a.visited[step.Name] {
			return blocked(step.Name, "an earlier attempt ran it, but this one has not")
		}
	}
	return nil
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
	Step   string
	reason string
}

func (e *BlockedError) Error() string {
	if e.Step == "" {
		return e.reason
	}
	return fmt.Sprintf("step %q: %s", e.Step, e.reason)
}

func blocked(step, reason string) error {
	return &Error{Kind: ErrBlocked, cause: &BlockedError{step, reason}}
}

// attemptSlot passes an attempt from the handler that begins it to the code that finishes it.
type attemptSlot struct {
	header  []string
	once    sync.Once
	attempt *Attempt
}

func (s *attemptSlot) begin(ctx context.Context, j *Journal) (*Attempt, error) {
	// It is busy from the start, so that a concurrent response cannot finish it.
	a := &Attempt{journal: j, header: s.header, visited: map[string]bool{}, isBusy: true}
	if s.once.Do(func() { s.attempt = a }); s.attempt != a {
		return nil, errorf(ErrJournal, "the request already has an attempt or a response")
	}
	err := a.begin(ctx)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.isBusy = false
	a.fail(err)
	return a, err
}

// seal keeps an attempt from beginning later, and reports whether one has begun.
func (s *attemptSlot) seal() bool {
	s.once.Do(func() {})
	return s.attempt != nil
}

func (s *attemptSlot) finish(status int) (string, error) {
	if !s.seal() {
		return "", nil
	}
	return s.attempt.finish(status)
}
