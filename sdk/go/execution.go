package oncegate

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"runtime/debug"
	"slices"
	"strconv"
	"sync/atomic"

	"oncegate/internal/core"
	"oncegate/internal/hosts"
)

// execution is the response writer of a protected request. It withholds the response until that is
// durable, which is when the handler returns or the body exceeds bodyMax.
type execution struct {
	client      *Client
	lease       *lease
	writer      http.ResponseWriter
	nothingSent atomic.Bool
	// interrupted is closed when the handler's context ends.
	interrupted <-chan struct{}
	// outliveGrant keeps that context from ending with the grant.
	outliveGrant func() bool

	// header is the handler's map, and written its state when the response began.
	header, written http.Header
	status          int
	body            []byte
	// mayBeRunning is set if the response does not show that the handler and its calls have ended.
	mayBeRunning bool
	// hasFailed is set if the framework responds for a handler that has failed.
	hasFailed bool
	// checksWrites is set if only a write can show a panic, because gin drops the later statuses.
	checksWrites bool
	// rest is set once the outcome is reported, and takes the remainder of the body.
	rest io.Writer

	handler core.HandlerState
}

func executionFrom(ctx context.Context) *execution {
	running, _ := core.ProtectionIn(ctx).(*execution)
	return running
}

func (e *execution) Handler() *core.HandlerState { return &e.handler }
func (e *execution) Lease() context.Context      { return e.lease.grant.Context() }

func execute(c *Client, held *lease, w http.ResponseWriter, r *http.Request, next http.Handler) {
	e := &execution{client: c, lease: held, writer: w, header: w.Header().Clone()}
	held.granted.Headers.setOn(r.Header)
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(r.Context()))
	e.outliveGrant = context.AfterFunc(held.grant.Context(), func() { cancel(ErrLeaseLost) })
	defer cancel(nil)
	defer held.close()
	if deadline, isSet := r.Context().Deadline(); isSet {
		var stopTimer context.CancelFunc
		ctx, stopTimer = context.WithDeadline(ctx, deadline)
		defer stopTimer()
	}
	e.interrupted = ctx.Done()
	hasReturned := false
	defer func() {
		if cause := recover(); cause != nil && cause != http.ErrAbortHandler {
			c.protocol.log.Error("oncegate: panic", "key", r.Header.Get("Idempotency-Key"),
				"after_response", e.rest != nil, "cause", cause, "stack", string(debug.Stack()))
		}
		switch {
		case e.rest == nil:
			e.finish(hasReturned)
		case !hasReturned:
			panic(http.ErrAbortHandler) // The client must see that its response is incomplete.
		}
	}()
	next.ServeHTTP(e, r.WithContext(core.WithProtection(ctx, e)))
	hasReturned = true
}

func (e *execution) Header() http.Header { return e.header }

func (e *execution) WriteHeader(status int) {
	if status < http.StatusOK {
		return
	}
	stack := hosts.CurrentStack()
	if e.status != 0 {
		// A middleware whose commit fails after the handler can no longer replace the success.
		isRetracted := e.status < http.StatusBadRequest && status == http.StatusInternalServerError
		e.hasFailed = e.hasFailed || isRetracted || stack.IsPanicking()
		return
	}
	e.status = status
	e.written = e.header.Clone()
	log := e.client.protocol.log
	e.checksWrites = hosts.WatchGinStatuses(log, &e.handler, stack, e.WriteHeader)
	e.hasFailed = e.handler.HasFailed(log, status)

	// The 503 of an inner TimeoutHandler would release the key while the handler still runs.
	isTimeout := status == http.StatusServiceUnavailable && hosts.MayBeOfTimeoutHandler(log, stack)
	// An outer timeout layer that has responded may also write its failure to gin's context.
	gaveUp := status >= http.StatusBadRequest && (e.isInterrupted() || hosts.WasBypassed(e.writer))
	e.mayBeRunning = e.mayBeRunning || isTimeout || gaveUp
}

// beginByDefault begins the response if the handler has not called WriteHeader.
func (e *execution) beginByDefault() {
	if e.status == 0 {
		e.WriteHeader(http.StatusOK)
	}
}

// isInterrupted reports whether the handler may have abandoned a call that can still take effect.
func (e *execution) isInterrupted() bool {
	select {
	case <-e.interrupted:
		return true
	default:
		return false
	}
}

func (e *execution) Write(data []byte) (int, error) {
	if e.rest != nil {
		return e.rest.Write(data)
	}
	if e.checksWrites && hosts.CurrentStack().IsPanicking() {
		e.hasFailed = true
	}
	e.beginByDefault()
	if e.body = append(e.body, data...); len(e.body) > bodyMax {
		e.report(e.response())
	}
	return len(data), nil
}

func (e *execution) Flush() {
	if e.beginByDefault(); e.rest != nil && e.rest != io.Discard {
		_ = http.NewResponseController(e.writer).Flush() // A failure shows in the next Write.
	}
}

// Hijack fails, because the response would bypass the cluster.
func (e *execution) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return nil, nil, errors.ErrUnsupported
}

// Unwrap lets [http.ResponseController] set deadlines.
func (e *execution) Unwrap() http.ResponseWriter { return e.writer }

func (e *execution) finish(hasReturned bool) {
	hasReturned = hasReturned && !e.handler.HasPanicked.Load()
	// A success that came through this writer counts even if an outer timeout layer has responded.
	isOwnSuccess := e.status != 0 && e.status < http.StatusBadRequest
	gaveUp := e.status == 0 && e.isInterrupted() || !isOwnSuccess && hosts.WasBypassed(e.writer)
	e.beginByDefault()
	if e.status < http.StatusBadRequest && e.handler.HasReturnedError() {
		e.hasFailed = true
	}
	declared, _ := strconv.Atoi(e.written.Get("Content-Length")) // Absent means zero.
	// After an attempt has begun, only its journal knows whether anything was sent.
	switch nothingSent := e.nothingSent.Load() && e.written[core.JournalHeader] == nil; {
	case hasReturned && nothingSent && e.written.Get("Idempotency-Outcome") == "retryable":
		e.lease.release()
		e.response().send(e.writer)
	case !hasReturned || nothingSent || gaveUp || e.mayBeRunning || len(e.body) < declared:
		e.report(nil)
	default:
		e.report(e.response())
	}
}

// response returns what the handler wrote. Headers of outer middleware are not part of it.
func (e *execution) response() *response {
	own := http.Header{}
	for name, values := range e.written {
		if !slices.Equal(values, e.writer.Header()[name]) || name == "Content-Type" {
			own[name] = values
		}
	}
	_, hasType := own["Content-Type"]
	if !hasType && len(e.body) > 0 && own["Content-Encoding"] == nil {
		own.Set("Content-Type", http.DetectContentType(e.body)) // As net/http would.
	}
	return &response{e.status, linesOf(own), e.body}
}

// report completes the key with a response or none, and sends what the cluster decides.
func (e *execution) report(own *response) {
	if e.hasFailed {
		own = nil
	}
	outcome := object{}
	if own != nil {
		outcome["response"] = response{own.Status, own.Headers, storable(own.Body)}
	} else if marker := e.written.Get(core.JournalHeader); !core.IsComplete(marker) {
		e.lease.marker = marker
	}
	decided, err := e.lease.report("/complete", outcome)
	e.lease.stopRenewal()
	e.rest, e.body = io.Discard, nil
	switch {
	case err != nil:
		failure := e.client.failure(err, http.StatusGatewayTimeout, "outcome-unknown", "unknown")
		failure.send(e.writer)
	case decided.State == "pass" && own != nil:
		for name := range e.writer.Header() {
			if e.written[name] == nil {
				delete(e.writer.Header(), name)
			}
		}
		e.outliveGrant() // The rest of a large body needs no grant.
		e.rest, own.Headers = e.writer, decided.Headers
		own.send(e.writer)
	case !hosts.WasBypassed(e.writer):
		decided.Response.send(e.writer)
	}
}
