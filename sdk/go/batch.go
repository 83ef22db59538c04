package oncegate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"runtime/debug"
	"sync"
	"time"
)

const (
	batchItemsMax = 256
	batchBytesMax = 1 << 20
	batchLinger   = 5 * time.Millisecond
)

// Item is one message of a batch.
type Item[K Key, P any] struct {
	Key     K
	Payload P
}

// ItemResult is what [Execute] returned for an item.
type ItemResult[T any] struct {
	Outcome[T]
	Err error
}

// RunBatch runs each item like [Execute], up to 256 concurrently, and merges their calls into
// batch requests. It returns the results in order. A panic of the work is that item's [ErrWork].
// If ctx ends or the client is closed, the items that have not started fail with [ErrUnavailable].
func RunBatch[K Key, P, T any](
	ctx context.Context, client *Client, operation string, items []Item[K, P],
	work func(context.Context, *Grant, P) (T, error), options ...Option,
) []ItemResult[T] {
	// The items' goroutines cannot see what encloses this one.
	misplaced := client.checkPlace(ctx, newJob(client.protocol, operation, options))
	ctx = client.protocol.inFlight.inherit(ctx)

	batching := *client
	if client.http != nil {
		batching.protocol.send = (&batcher{next: client.http.send, open: map[string]*batch{}}).send
	}
	results := make([]ItemResult[T], len(items))
	run := func(item Item[K, P], result *ItemResult[T]) {
		if misplaced != nil {
			result.Err = misplaced
			return
		}
		defer func() {
			if cause := recover(); cause != nil {
				result.Err = errorf(ErrWork, "panic: %v\n%s", cause, debug.Stack())
			}
		}()
		result.Err = errorf(ErrWork, "the work called runtime.Goexit")
		result.Outcome, result.Err = Execute(ctx, &batching, operation, item.Key, item.Payload,
			func(ctx context.Context, grant *Grant) (T, error) {
				return work(ctx, grant, item.Payload)
			}, options...)
	}
	var running sync.WaitGroup
	for i, item := range items {
		running.Add(1)
		go func() {
			defer running.Done()
			run(item, &results[i])
		}()
		if (i+1)%batchItemsMax == 0 {
			running.Wait()
		}
	}
	running.Wait()
	return results
}

// batcher merges calls that are made at about the same time.
type batcher struct {
	next sender
	mu   sync.Mutex
	open map[string]*batch
}

// batch is one request. Its reply and err are set once done is closed.
type batch struct {
	bodies [][]byte
	size   int
	done   chan struct{}
	reply  reply
	err    error
}

func (b *batch) fits(body []byte) bool {
	return len(b.bodies) < batchItemsMax && b.size+len(body) <= batchBytesMax
}

func (b *batcher) send(path string, body []byte, timeout time.Duration) (reply, error) {
	if path != "" && path != "/renew" && path != "/complete" {
		return b.next(path, body, timeout)
	}
	b.mu.Lock()
	joined := b.open[path]
	if joined == nil || !joined.fits(body) {
		joined = &batch{done: make(chan struct{})}
		b.open[path] = joined
		time.AfterFunc(batchLinger, func() { b.flush(path, joined, timeout) })
	}
	index := len(joined.bodies)
	joined.bodies, joined.size = append(joined.bodies, body), joined.size+len(body)
	b.mu.Unlock()

	<-joined.done
	if joined.err != nil || joined.reply.Status != http.StatusOK {
		return joined.reply, joined.err
	}
	if len(joined.reply.results) != len(joined.bodies) {
		return reply{}, errors.New("a batch response has the wrong number of results")
	}
	return joined.reply.results[index], nil
}

func (b *batcher) flush(path string, full *batch, timeout time.Duration) {
	defer close(full.done)
	b.mu.Lock()
	if b.open[path] == full {
		delete(b.open, path)
	}
	b.mu.Unlock()
	body := fmt.Appendf(nil, `{"items":[%s]}`, bytes.Join(full.bodies, []byte(",")))
	full.reply, full.err = b.next("/batch"+path, body, timeout)
}
