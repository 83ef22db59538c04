package oncegate

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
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
	outcome, _ := Execute(background, reopened(client), "jobs", "k", 1, returning(0, nil))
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
	begin := func() func() {
		_, end, _ := running.begin(background)
		return end
	}
	defer begin()()
	other := make(chan func())
	go func() { other <- begin() }()
	end := <-other

	expired, cancel := context.WithCancel(background)
	cancel()
	expect(t, running.close(expired), false)
	end()
	expect(t, running.close(expired), true)
}

func TestClosedClientServesOnlyNestedRuns(t *testing.T) {
	client := NewInMemory()
	elsewhere := func(ctx context.Context, key string) Kind {
		ended := make(chan error)
		go func() {
			_, err := Run(ctx, client, "jobs", key, 1, returning(0, nil))
			ended <- err
		}()
		return details(<-ended).Kind
	}
	batch := func(key string) Kind {
		pay := func(context.Context, *Grant, int) (int, error) { return 0, nil }
		results := RunBatch(background, client, "jobs", []Item[string, int]{{key, 1}}, pay)
		return details(results[0].Err).Kind
	}

	var kept context.Context
	_, err := Run(background, client, "jobs", "outer", 1,
		func(ctx context.Context, _ *Grant) (int, error) {
			kept = ctx
			expect(t, client.Close(), nil)
			expect(t, elsewhere(background, "k"), ErrUnavailable)
			expect(t, elsewhere(ctx, "by context"), Kind(""))
			expect(t, batch("in a batch"), Kind(""))
			return Run(background, client, "jobs", "by goroutine", 1, returning(0, nil))
		})
	expect(t, err, nil)
	expect(t, elsewhere(kept, "k"), ErrUnavailable)
	expect(t, batch("k"), ErrUnavailable)
	expect(t, retry(reopened(client)), Kind(""))
}

func TestClosedMiddlewareInvitesARetry(t *testing.T) {
	client := NewInMemory()
	expect(t, client.Close(), nil)
	protect := Middleware{Client: client, Caller: func(*http.Request) string { return "alice" }}
	recorded := httptest.NewRecorder()
	request := httptest.NewRequest(http.MethodPost, "/orders", nil)
	protect.Handler(http.NotFoundHandler()).ServeHTTP(recorded, request)
	expect(t, recorded.Code, http.StatusServiceUnavailable)
}
