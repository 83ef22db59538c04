package oncegate

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	recoveryEntriesMax  = 1024
	recoveryBytesMax    = 32 << 20
	recoveryConcurrency = 16
	allKeys             = ""
)

// recovery releases claims that will not be used, for as long as that takes.
type recovery struct {
	running context.Context
	stop    context.CancelFunc
	slots   chan struct{}
	log     *slog.Logger

	mu      sync.Mutex
	entries map[*unusedClaim]struct{}
}

type unusedClaim struct {
	key  string
	size int
	done chan struct{}
	// failure is the latest error of a release that is being retried.
	failure error
}

func newRecovery(log *slog.Logger) *recovery {
	r := &recovery{log: log, entries: map[*unusedClaim]struct{}{}}
	r.running, r.stop = context.WithCancel(context.Background())
	r.slots = make(chan struct{}, recoveryConcurrency)
	return r
}

// add calls release, which retains size bytes, until the cluster decides it.
func (r *recovery) add(key string, size int, release func(context.Context) error) {
	entry := &unusedClaim{key: key, size: size, done: make(chan struct{})}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.entries[entry] = struct{}{}
	go func() {
		err := r.retry(entry, release)
		if err != nil && details(err).Kind != ErrLeaseLost && details(err).Code != "not-found" {
			r.log.Warn("oncegate: an unreleased key may become indeterminate", "error", err)
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.entries, entry)
		close(entry.done)
	}()
}

func (r *recovery) retry(entry *unusedClaim, release func(context.Context) error) error {
	err := release(r.running)
	for details(err).Kind == ErrUnavailable && r.keep(entry, err) {
		pause := 200*time.Millisecond + rand.N(300*time.Millisecond)
		if !sleep(r.running, max(details(err).RetryAfter, pause)) {
			break
		}
		r.slots <- struct{}{}
		if r.running.Err() == nil {
			err = release(r.running)
		}
		<-r.slots
	}
	return err
}

// keep records a failure, and reports whether there is capacity to retry. New entries are dropped
// first, because the oldest claims are the likeliest to have been granted.
func (r *recovery) keep(entry *unusedClaim, failure error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if entry.failure == nil {
		count, size := 0, 0
		for other := range r.entries {
			if other.failure != nil {
				count, size = count+1, size+other.size
			}
		}
		if count >= recoveryEntriesMax || size > recoveryBytesMax {
			return false
		}
	}
	entry.failure = failure
	return true
}

// wait returns once the claims of key, or of allKeys, are released.
func (r *recovery) wait(ctx context.Context, key string) error {
	for {
		done, failure := r.pending(key)
		if done == nil {
			return nil
		}
		if ctx.Err() != nil {
			return failure
		}
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}

func (r *recovery) pending(key string) (<-chan struct{}, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for entry := range r.entries {
		if key != allKeys && key != entry.key {
			continue
		}
		if entry.failure != nil {
			return entry.done, entry.failure
		}
		return entry.done, errorf(ErrUnavailable, "an earlier claim is not released yet")
	}
	return nil, nil
}
