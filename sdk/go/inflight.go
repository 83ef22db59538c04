package oncegate

import (
	"context"
	"sync"

	"oncegate/internal/hosts"
)

// inFlight has the runs and requests that have yet to report their outcomes. A server's shutdown
// does not wait for all of them: a handler outlives its connection behind a timeout layer, and in
// HTTP/2. A [sync.WaitGroup] would not do, because a run may begin during the wait.
type inFlight struct {
	mu      sync.Mutex
	flights map[*flight]bool
	begun   uint64
}

type flight struct {
	number    uint64
	goroutine string
	ended     chan struct{}
	// mayAwaitWork is set if it may be waiting for other work, which must not wait for it in turn.
	mayAwaitWork bool
}

// begin counts the work of this goroutine until end is called, which must happen once.
func (f *inFlight) begin() (end func()) {
	return f.add(&flight{goroutine: hosts.GoroutineName()})
}

// beginBatch is like begin, for a call that waits for its items on other goroutines.
func (f *inFlight) beginBatch() (end func()) { return f.add(&flight{mayAwaitWork: true}) }

func (f *inFlight) add(added *flight) (end func()) {
	added.ended = make(chan struct{})
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.flights == nil {
		f.flights = map[*flight]bool{}
	}
	f.begun++
	added.number = f.begun
	f.flights[added] = true

	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.flights, added)
		close(added.ended)
	}
}

// wait reports whether all that have begun by now end before ctx, apart from those that wait for
// the caller.
func (f *inFlight) wait(ctx context.Context) bool {
	f.mu.Lock()
	last := f.begun
	f.mu.Unlock()

	isInWork := f.markOwn()
	for next := f.next(last, isInWork); next != nil; next = f.next(last, isInWork) {
		select {
		case <-next.ended:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// markOwn notes that the work of this goroutine waits, and reports whether it has any.
func (f *inFlight) markOwn() (hasAny bool) {
	name := hosts.GoroutineName()
	f.mu.Lock()
	defer f.mu.Unlock()
	for running := range f.flights {
		if name != "" && running.goroutine == name {
			running.mayAwaitWork = true
			hasAny = true
		}
	}
	return hasAny
}

func (f *inFlight) next(last uint64, isInWork bool) *flight {
	f.mu.Lock()
	defer f.mu.Unlock()
	for running := range f.flights {
		mayAwaitCaller := isInWork && running.mayAwaitWork
		if running.number <= last && !mayAwaitCaller {
			return running
		}
	}
	return nil
}
