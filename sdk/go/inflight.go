package oncegate

import (
	"context"
	"sync"
)

// inFlight counts the runs and requests that have yet to report their outcomes. A server's shutdown
// does not wait for all of them: a handler outlives its connection behind a timeout layer, and in
// HTTP/2. A [sync.WaitGroup] would not do, because a run may begin during the wait.
type inFlight struct {
	mu    sync.Mutex
	count int
	// idle is closed when count returns to zero.
	idle chan struct{}
}

// begin counts one more until end is called, which must happen once.
func (f *inFlight) begin() (end func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.count++; f.count == 1 {
		f.idle = make(chan struct{})
	}
	return f.end
}

func (f *inFlight) end() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.count--; f.count == 0 {
		close(f.idle)
	}
}

// wait fails if ctx ends while any are left.
func (f *inFlight) wait(ctx context.Context) error {
	for {
		f.mu.Lock()
		count, idle := f.count, f.idle
		f.mu.Unlock()

		if count == 0 {
			return nil
		}
		select {
		case <-idle:
		case <-ctx.Done():
			return errorf(ErrInProgress, "some runs or requests have not ended")
		}
	}
}
