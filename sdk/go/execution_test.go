package oncegate

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestOnlyAnInnerTimeoutHandlerMayLeaveTheHandlerRunning(t *testing.T) {
	request := httptest.NewRequest(http.MethodPost, "/orders", nil)
	release := make(chan struct{})
	defer close(release)
	blocked := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-release })
	inner := &execution{client: NewInMemory(), header: http.Header{}}
	http.TimeoutHandler(blocked, time.Millisecond, "").ServeHTTP(inner, request)
	if inner.status != http.StatusServiceUnavailable || !inner.mayBeRunning {
		t.Errorf("inside: status %d, mayBeRunning %t", inner.status, inner.mayBeRunning)
	}

	outer := &execution{client: NewInMemory(), header: http.Header{}}
	unavailable := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		outer.WriteHeader(http.StatusServiceUnavailable)
	})
	http.TimeoutHandler(unavailable, time.Minute, "").ServeHTTP(httptest.NewRecorder(), request)
	if outer.mayBeRunning {
		t.Error("outside: the handler's own 503 must release the key")
	}
}

// serveGranted runs a handler under a grant, and returns the status that was reported, if any.
func serveGranted(ctx context.Context, handler http.HandlerFunc) int {
	var reported struct{ Response response }
	send := func(path string, body []byte, _ time.Duration) (reply, error) {
		answer := object{"state": "claimed", "handle": "h", "lease_expires_in_ms": 1 << 30}
		if path == "/http/complete" {
			_ = json.Unmarshal(body, &reported)
			answer = object{"state": "respond", "response": response{Status: http.StatusOK}}
		}
		return reply{Status: http.StatusOK, Body: answer.Encode()}, nil
	}
	protect := Middleware{
		Client: &Client{protocol: newProtocol(send, Config{})},
		Caller: func(*http.Request) string { return "alice" },
	}
	request := httptest.NewRequest(http.MethodPost, "/orders", nil).WithContext(ctx)
	protect.Handler(handler).ServeHTTP(httptest.NewRecorder(), request)
	return reported.Response.Status
}

func TestHandlerKeepsItsDeadlineWhenTheClientLeaves(t *testing.T) {
	deadline := time.Now().Add(time.Hour)
	ctx, disconnect := context.WithDeadline(background, deadline)
	defer disconnect()
	status := serveGranted(ctx, func(_ http.ResponseWriter, r *http.Request) {
		disconnect()
		own, _ := r.Context().Deadline()
		expect(t, own, deadline)
		expect(t, r.Context().Err(), nil)
	})
	expect(t, status, http.StatusOK)
}

func TestHandlerEndsWithItsGrantAndOnlyASuccessCountsAfterwards(t *testing.T) {
	for written, reported := range map[int]int{0: 0, 503: 0, 408: 0, 201: 201} {
		status := serveGranted(background, func(w http.ResponseWriter, r *http.Request) {
			GrantFrom(r.Context()).expiry.Reset(0)
			sleep(r.Context(), 5*time.Second)
			expect(t, context.Cause(r.Context()), ErrLeaseLost)
			if written != 0 {
				w.WriteHeader(written)
			}
		})
		expect(t, status, reported)
	}
}

func TestResponseOfARecoveringMiddlewareIsNotStored(t *testing.T) {
	status := serveGranted(background, func(w http.ResponseWriter, _ *http.Request) {
		defer func() {
			_ = recover()
			w.WriteHeader(http.StatusBadRequest)
		}()
		panic("planned")
	})
	expect(t, status, 0)
}

func TestPanicAfterALargeResponseIsLoggedWithItsKey(t *testing.T) {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	defer func() {
		expect(t, recover(), http.ErrAbortHandler)
		expect(t, strings.Contains(logged.String(), "key=order-7 after_response=true"), true)
	}()
	serveGranted(background, func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Idempotency-Key", "order-7")
		_, _ = w.Write(make([]byte, bodyMax+1))
		panic("the commit has failed")
	})
}

func TestJournalOutsideTheMiddlewareIsRefused(t *testing.T) {
	journal := &Journal{}
	var err error
	journal.Handler(http.HandlerFunc(func(_ http.ResponseWriter, outer *http.Request) {
		serveGranted(outer.Context(), func(_ http.ResponseWriter, r *http.Request) {
			_, err = journal.Begin(r.Context())
		})
	})).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil))
	expect(t, errors.Is(err, ErrJournal), true)
}
