package oncegate

// When the steps of one attempt may start, given that they can run on several goroutines.

import (
	"context"
	"reflect"
	"runtime"
	"time"
)

// visitPeriod is how long a new step waits for a recorded one while nothing else happens.
const visitPeriod = time.Second

// drainPeriod is how long a response waits for the steps that still run.
const drainPeriod = 5 * time.Second

// enter admits a step, which must then leave.
func (s *step) enter(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.hasEnded:
		s.fail(errorf(ErrJournal, "the attempt has ended; run every step before responding"))
	case s.running > 0 && (ctx.Value(workKey{s.progress}) != nil || workDepth() > s.depth):
		s.fail(errorf(ErrJournal, "the step %q is inside another step's work", s.name))
	case !stepName.MatchString(s.name):
		const rule = "1 to 128 printable ASCII characters, without spaces, quotes or backslashes"
		s.fail(errorf(ErrJournal, "the step name %q must have %s", s.name, rule))
	case s.visited[s.name]:
		s.fail(errorf(ErrJournal, "the step name %q is used twice", s.name))
	case s.failure == nil:
		s.visited[s.name] = true
		s.running++
		s.announce()
	}
	return s.failure
}

func (s *step) leave(failure error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
	s.note(func(it *stepReport) {
		isOwnError := failure != nil && failure != s.failure && blockOf(failure) == nil
		if it.end(s.stored); isOwnError && it.State != stateFailed {
			it.errorReport = describeError(failure)
		}
	})
	switch {
	case failure != nil:
		s.reporter.fail(s.name, failure)
		isAlone := s.running == 0 && len(s.visited) == 1 && len(s.record.Steps) == 0
		isRejection := s.isRolledBack && isAlone && s.failure == nil
		if s.fail(failure); isRejection {
			s.isRejected, details(failure).isOfStep = true, true
		}
	case s.stored.result == nil:
		s.tally.finalErrors++
	case s.known == nil && s.kind == kindTransaction,
		s.known != nil && s.known.Kind == kindTransaction:
		s.tally.transactions++
	default:
		s.tally.calls++
	}
	s.announce()
}

// announce wakes the waiting steps. The caller holds mu.
func (a *progress) announce() {
	close(a.changed)
	a.changed = make(chan struct{})
}

// awaitRecordedSteps holds a new step back, because it may be a recorded one under another name.
func (a *progress) awaitRecordedSteps(ctx context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.waiting++
	defer func() { a.waiting-- }()
	for a.failure == nil && a.checkAllVisited() != nil {
		changed := a.changed
		a.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		case <-time.After(visitPeriod):
		}
		if a.mu.Lock(); ctx.Err() != nil {
			return databaseError(ctx.Err())
		}
		if changed == a.changed && a.running == a.waiting {
			return a.checkAllVisited()
		}
	}
	return a.failure
}

// awaitRunningSteps lets steps record their outcomes, because the next attempt could block on them.
// The caller holds mu.
func (a *progress) awaitRunningSteps() {
	for end := time.Now().Add(drainPeriod); a.running > 0 && time.Now().Before(end); a.mu.Lock() {
		changed := a.changed
		a.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(time.Until(end)):
		}
	}
}

func (a *progress) checkAllVisited() error {
	for _, step := range a.record.Steps {
		if !a.visited[step.Name] {
			return blocked(step.Name, "skipped", "an earlier attempt ran it, but this one has not")
		}
	}
	return nil
}

// workKey marks the context of an attempt's work.
type workKey struct{ of *progress }

// asWork marks the stack too, because a nested step may be given the handler's context.
//
//go:noinline
func asWork(work func()) { work() }

// workDepth counts the calls of asWork among the goroutine's innermost frames.
func workDepth() (depth int) {
	var callers [128]uintptr
	entry := reflect.ValueOf(asWork).Pointer()
	for _, caller := range callers[:runtime.Callers(0, callers[:])] {
		if function := runtime.FuncForPC(caller - 1); function != nil && function.Entry() == entry {
			depth++
		}
	}
	return depth
}
