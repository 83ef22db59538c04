package core

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

type (
	// slotKey has the slot that a [Wrapper] will finish.
	slotKey struct{}
	// ambientKey has the slot of the innermost request or job.
	ambientKey struct{}
)

// ValueIn also accepts a framework's context that hides the values of its request.
func ValueIn[T any](ctx context.Context, key any) T {
	value, isFound := ctx.Value(key).(T)
	if !isFound {
		if request := host.RequestContext(ctx); request != nil {
			value, _ = request.Value(key).(T)
		}
	}
	return value
}

// servesJournals is set once any request or job has had a journal. It is never reset, because a
// goroutine can outlive the request for which it works.
var servesJournals atomic.Bool

// HasSlot reports whether ctx leads to a request or a job, or is declared to serve none.
func HasSlot(ctx context.Context) bool { return ValueIn[*Slot](ctx, ambientKey{}) != nil }

func Unrecorded(ctx context.Context) context.Context {
	if HasSlot(ctx) {
		return ctx
	}
	return context.WithValue(ctx, ambientKey{}, &Slot{})
}

func CurrentAttempt(ctx context.Context) *Attempt {
	slot := cmp.Or(ValueIn[*Slot](ctx, ambientKey{}), &Slot{})
	if ensureBegun := slot.ensureBegun.Load(); ensureBegun != nil {
		(*ensureBegun)()
	}
	if attempt := slot.current(); attempt != nil {
		return attempt
	}

	attempt := newAttempt(ctx, cmp.Or(slot.journal, &Journal{}), &Slot{})
	attempt.slot.fill(attempt)
	switch {
	case len(slot.header) > 0:
		attempt.failure = Errorf(ErrJournal, "call Begin or BeginWork before CurrentAttempt")
	case mayHaveLostRequest(host.Owns(ctx)):
		attempt.failure = Errorf(ErrJournal, "give CurrentAttempt the request's or step's "+
			"context, or oncegate.Unrecorded(ctx) in code that serves no request")
	}
	return attempt
}

// Slot passes an attempt from the handler that begins it to the code that finishes it.
type Slot struct {
	// header is empty if the request has no journal, so that nothing is recorded.
	header []string
	// request is nil if the header is absent or malformed.
	request   *journalRequest
	malformed error
	// journal is that of the wrapper, if there is one. An attempt may begin on another.
	journal *Journal
	// lease is nil unless the request runs under a grant.
	lease context.Context
	// isDeclared is set if the application has said that this handler keeps a journal.
	isDeclared atomic.Bool
	// isDisclaimed is set if an attempt of this request may have begun in another slot.
	isDisclaimed atomic.Bool
	isWorker     bool
	handler      HandlerState
	// ensureBegun is set if the handler need not call Begin.
	ensureBegun atomic.Pointer[func()]

	mu       sync.Mutex
	isSealed bool
	// isDelegated is set if a slot inside the idempotency middleware has taken this one's place.
	isDelegated bool
	attempt     *Attempt
}

func newSlot(j *Journal, header []string) *Slot {
	slot := &Slot{journal: j}
	slot.setHeader(header)
	return slot
}

func (s *Slot) setHeader(lines []string) {
	if len(lines) > 0 {
		servesJournals.Store(true)
		s.header = lines
		s.request, s.malformed = parseJournalRequest(strings.Join(lines, ", "))
	}
}

func (s *Slot) isRequired() bool { return s.request != nil && s.request.isRequired }

func (s *Slot) entry() string {
	if s.request == nil {
		return ""
	}
	return s.request.entry
}

// serves reports whether the slot, which may be nil, belongs to the request with this header.
func (s *Slot) serves(header []string) bool {
	return s != nil && len(header) > 0 && slices.Equal(s.header, header)
}

// Begin begins the slot's only attempt.
func (s *Slot) Begin(ctx context.Context, j *Journal) (*Attempt, error) {
	// Beginning counts as a running step, so that a concurrent response cannot finish the attempt.
	a := newAttempt(ctx, j, s)
	a.running = 1
	a.isBeginning = true
	if s.fill(a) != a {
		return nil, Errorf(ErrJournal, "the request already has an attempt or a response")
	}

	err := a.begin(ctx)

	a.mu.Lock()
	defer a.mu.Unlock()
	a.running--
	a.isBeginning = false
	a.announce()
	a.fail(err)
	a.isUnstarted = Details(err).Kind == ErrJournal
	for _, step := range a.record.Steps {
		a.ledger.note(step.Name, step.Kind, a.record.outcome(step.Name))
	}
	return a, err
}

// beginOnDemand lets [CurrentAttempt] begin the attempt. It takes the request's own context,
// because that of the first step may end before the others have run.
func (s *Slot) beginOnDemand(ctx context.Context, j *Journal) {
	ensureBegun := sync.OnceFunc(func() {
		if s.current() == nil {
			_, _ = s.Begin(ctx, j) // The attempt keeps its failure for the first step.
		}
	})
	s.ensureBegun.Store(&ensureBegun)
}

func (s *Slot) current() *Attempt {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.attempt
}

// fill seals the slot, and returns its attempt.
func (s *Slot) fill(a *Attempt) *Attempt {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isSealed {
		s.attempt = a
		s.isSealed = true
	}
	return s.attempt
}

// Seal keeps an attempt from beginning later, and reports whether one has begun.
func (s *Slot) Seal() bool { return s.fill(nil) != nil }

// delegate leaves the marker to another slot. It fails if this one has an attempt or a response.
func (s *Slot) delegate() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isSealed {
		return false
	}
	s.isSealed = true
	s.isDelegated = true
	return true
}

// hasMarker seals the slot, and reports whether its response gets a marker.
func (s *Slot) hasMarker() bool {
	return s.Seal() || s.isRequired() && s.isDeclared.Load() && s.isOnlyWay()
}

// isOnlyWay reports whether a sealed slot without an attempt proves that none has begun.
func (s *Slot) isOnlyWay() bool { return !s.isDelegated && !s.isDisclaimed.Load() }

// isFailedResend reports whether not-begun is needed to keep the server resending the request.
func (s *Slot) isFailedResend(status int) bool {
	isResend := s.request != nil && s.request.isContinued && !s.isWorker
	return isResend && status >= http.StatusInternalServerError && s.isOnlyWay()
}

// Blame names the handler's own failure in the report.
func (s *Slot) Blame(err error) {
	if s.Seal() {
		s.attempt.reporter.fail("", err)
	}
}

// review follows a handler that has no journal, whose status is not observed.
func (s *Slot) review() {
	if a := s.current(); a != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		if !a.isRejected {
			a.warnIfStuck()
		}
	}
}

// Finish returns the marker for a response with this status, and why it is not complete.
func (s *Slot) Finish(status int) (string, error) {
	switch {
	case s.Seal():
		return s.attempt.finish(status)
	case s.hasMarker() || s.isFailedResend(status):
		return markerNotBegun, nil
	}
	return "", nil
}
