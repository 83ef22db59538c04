package oncegate

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestCloseWaitsForARunWithinItsLimit(t *testing.T) {
	client := NewInMemory()
	started, finish := make(chan struct{}), make(chan struct{})
	pay := func(context.Context, *Grant) (int, error) {
		close(started)
		<-finish
		return 7, nil
	}
	go func() { _, _ = Run(background, client, "jobs", "k", 1, pay) }()
	<-started

	impatient := *client
	impatient.protocol.requestTimeout = time.Millisecond
	var log strings.Builder
	impatient.protocol.log = slog.New(slog.NewTextHandler(&log, nil))
	expect(t, impatient.Close(), nil)
	expect(t, strings.Contains(log.String(), "has not ended"), true)

	close(finish)
	expect(t, client.Close(), nil)
	outcome, _ := Execute(background, client, "jobs", "k", 1, returning(0, nil))
	expect(t, outcome, Outcome[int]{7, true})
}

func TestCloseInsideWorkWaitsForNoneThatWaitsForIt(t *testing.T) {
	client := NewInMemory()
	var log strings.Builder
	client.protocol.log = slog.New(slog.NewTextHandler(&log, nil))
	var started sync.WaitGroup
	started.Add(2)
	pay := func(context.Context, *Grant, int) (int, error) {
		started.Done()
		started.Wait()
		return 7, client.Close()
	}

	items := []Item[string, int]{{"a", 1}, {"b", 1}}
	for _, result := range RunBatch(background, client, "jobs", items, pay) {
		expect(t, result.Err, nil)
	}
	expect(t, log.String(), "")
}

func TestWorkWaitsForTheWorkOfAnotherGoroutine(t *testing.T) {
	var running inFlight
	defer running.begin()()
	other := make(chan func())
	go func() { other <- running.begin() }()
	end := <-other

	expired, cancel := context.WithCancel(background)
	cancel()
	expect(t, running.wait(expired), false)
	end()
	expect(t, running.wait(expired), true)
}

// watchedContext reports when somebody first waits for it.
type watchedContext struct {
	context.Context
	onWait func()
}

func (c watchedContext) Done() <-chan struct{} {
	c.onWait()
	return c.Context.Done()
}

func TestWaitIgnoresLaterWork(t *testing.T) {
	var running inFlight
	endEarlier := running.beginBatch()
	limit, cancel := context.WithTimeout(background, 10*time.Second)
	defer cancel()

	overlap := sync.OnceFunc(func() {
		t.Cleanup(running.beginBatch())
		endEarlier()
	})
	expect(t, running.wait(watchedContext{limit, overlap}), true)
}
