package oncegate

import (
	"context"
	"sync"

	"oncegate/internal/core"
	"oncegate/internal/hosts"
)

// inFlight has the runs and requests that have yet to report their outcomes. A server's shutdown
// does not wait for all of them: a handler outlives its connection behind a timeout layer, and in
// HTTP/2. A [sync.WaitGroup] would not do, because a run may begin during the wait.
type inFlight struct {
	mu      sync.Mutex
	flights map[*flight]bool
	// isClosed admits only the runs that are nested in a flight.
	isClosed bool
}

type flight struct {
	goroutine string
	ended     chan struct{}
	// mayAwaitWork is set if it may be waiting for other work, which must not wait for it in turn.
	mayAwaitWork bool
}

// flightKey has the flight for which a context works. Each client has its own key.
type flightKey struct{ owner *inFlight }

// begin counts the work of this goroutine until end is called, and returns the context for it. If
// the client is closed, it counts nothing and also returns an error.
func (f *inFlight) begin(ctx context.Context) (_ context.Context, end func(), closed error) {
	added := &flight{goroutine: hosts.GoroutineName(), ended: make(chan struct{})}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isClosed && f.enclosing(ctx, added.goroutine) == nil {
		return ctx, func() {}, errorf(ErrUnavailable, "the client is closed")
	}
	if f.flights == nil {
		f.flights = map[*flight]bool{}
	}
	f.flights[added] = true

	return context.WithValue(ctx, flightKey{f}, added), sync.OnceFunc(func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.flights, added)
		close(added.ended)
	}), nil
}

// inherit returns a context with which other goroutines work for this one's flight, if it has any.
func (f *inFlight) inherit(ctx context.Context) context.Context {
	goroutine := hosts.GoroutineName()
	f.mu.Lock()
	defer f.mu.Unlock()
	return context.WithValue(ctx, flightKey{f}, f.enclosing(ctx, goroutine))
}

// enclosing returns the running flight of the context or of the goroutine, or nil.
func (f *inFlight) enclosing(ctx context.Context, goroutine string) *flight {
	if outer := core.ValueIn[*flight](ctx, flightKey{f}); f.flights[outer] {
		return outer
	}
	for running := range f.flights {
		if goroutine != "" && running.goroutine == goroutine {
			return running
		}
	}
	return nil
}

// close refuses new work. It reports whether all flights end before ctx, apart from those that wait
// for the caller.
func (f *inFlight) close(ctx context.Context) bool {
	f.mu.Lock()
	f.isClosed = true
	f.mu.Unlock()

	isInWork := f.markOwn()
	for next := f.next(isInWork); next != nil; next = f.next(isInWork) {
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

func (f *inFlight) next(isInWork bool) *flight {
	f.mu.Lock()
	defer f.mu.Unlock()
	for running := range f.flights {
		mayAwaitCaller := isInWork && running.mayAwaitWork
		if !mayAwaitCaller {
			return running
		}
	}
	return nil
}
