package oncegate

import (
	"context"
	"encoding/json"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"time"

	"oncegate/internal/core"
)

const requestMax = 2 << 20

// protocol makes the calls of the claims API. Copies share their recovery.
type protocol struct {
	send sender
	// prefix selects the middleware calls.
	prefix                  string
	timeout, requestTimeout time.Duration
	recovery                *recovery
	inFlight                *inFlight
	log                     *slog.Logger
}

// decision is the body of a successful call.
type decision struct {
	State     string      `json:"state"`
	Fence     uint64      `json:"fence"`
	Token     string      `json:"token"`
	Handle    string      `json:"handle"`
	AttemptNo int         `json:"attempt_no"`
	LeaseMs   int64       `json:"lease_ms"`
	LeftMs    int64       `json:"lease_expires_in_ms"`
	Journal   string      `json:"journal"`
	Headers   headerLines `json:"headers"`
	Response  *response   `json:"response"`

	// sent is when the request was sent.
	sent time.Time
}

func (d decision) isGrant() bool { return d.State == "claimed" }

// response is a stored result, or an HTTP response of the middleware calls.
type response struct {
	Status  int         `json:"status"`
	Headers headerLines `json:"headers"`
	Body    []byte      `json:"body_base64"`
}

// call resends a request unchanged until it is decided, the timeout passes or ctx ends. It never
// aborts a try for ctx, because that could hide a grant.
func (p protocol) call(
	ctx context.Context, path string, body []byte, timeout time.Duration,
) (decision, error) {
	if len(body) > requestMax {
		status := http.StatusRequestEntityTooLarge
		return decision{}, rejection(status, "body-too-large", "the request exceeds 2 MiB").err()
	}
	deadline := time.Now().Add(timeout)
	var failure error
	for backoff := 50 * time.Millisecond; ; backoff = min(2*backoff, time.Second) {
		decided, err := p.try(path, body, min(p.requestTimeout, time.Until(deadline)))
		latest := details(err)
		if latest.Kind != ErrUnavailable {
			return decided, err
		}
		// Prefer the server's explanation, and any cause to a try that the deadline cut short.
		if failure == nil || latest.Problem != nil ||
			details(failure).Problem == nil && time.Now().Before(deadline) {
			failure = err
		}
		wait := backoff/2 + rand.N(backoff/2)
		if core.StatusOf(err) == http.StatusTooManyRequests {
			wait += latest.RetryAfter
		}
		if wait >= time.Until(deadline) || !sleep(ctx, wait) {
			return decision{}, failure
		}
	}
}

func (p protocol) try(path string, body []byte, timeout time.Duration) (decision, error) {
	decided := decision{sent: time.Now()}
	got, err := p.send(p.prefix+path, body, timeout)
	if err == nil {
		if err = got.err(); err != nil {
			return decision{}, err
		}
		err = json.Unmarshal(got.Body, &decided)
	}
	if err != nil {
		// Not wrapped, so that it cannot be mistaken for a network error of the work.
		return decision{}, errorf(ErrUnavailable, "%v", err)
	}
	return decided, nil
}

// sleep reports whether the time passed before ctx ended.
func sleep(ctx context.Context, duration time.Duration) bool {
	timer := time.NewTimer(duration)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
