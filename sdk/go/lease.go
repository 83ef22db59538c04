package oncegate

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"oncegate/internal/core"
)

// leaseMargin is the unused end of a lease: twice the cluster's clock skew limit, plus a pause.
const leaseMargin = 1250 * time.Millisecond

// Grant is the right to execute one key. Its lease is renewed in the background.
type Grant struct {
	// Fence exceeds every earlier fence of this key. Have your database reject lower ones.
	Fence uint64
	// AttemptNo is 1 for the first execution, and higher after a takeover.
	AttemptNo int
	// Journal is the Idempotency-Journal header's value, or "" unless the operation is resumed.
	Journal string

	slot       *core.Slot
	lost       context.Context
	end        context.CancelCauseFunc
	mu         sync.Mutex
	validUntil time.Time
	expiry     *time.Timer
}

// LeaseLost reports whether the lease has ended or is about to. If so, start no further side
// effect. A lost lease stays lost.
func (g *Grant) LeaseLost() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.isLost()
}

// Context returns a context with the values of the work's context. It ends, with the cause
// [ErrLeaseLost], when the lease is lost or the run is over, and at no other time.
func (g *Grant) Context() context.Context { return g.lost }

// isLost reads the clock, because the timer fires late in a process that was paused.
func (g *Grant) isLost() bool { return g.lost.Err() != nil || !time.Now().Before(g.validUntil) }

func (g *Grant) extend(until time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.isLost() {
		g.validUntil = until
		g.expiry.Reset(time.Until(until))
	}
}

func validUntil(granted decision) time.Time {
	return granted.sent.Add(time.Duration(granted.LeftMs)*time.Millisecond - leaseMargin)
}

// canStart also reads the wall clock, because the monotonic one stops while the machine is
// suspended. Only starting depends on it, so a clock step never interrupts work.
func canStart(granted decision) bool {
	now, until := time.Now(), validUntil(granted)
	return now.Before(until) && now.Round(0).Before(until)
}

// lease renews a grant until it is closed. Its calls outlast the caller's context, so that an
// outcome is always reported.
type lease struct {
	grant       *Grant
	claim       claim
	granted     decision
	stopRenewal context.CancelFunc
	// marker is the verdict of the journal, which accompanies the outcome.
	marker string
}

func newLease(ctx context.Context, c claim, granted decision) *lease {
	c.content = nil
	g := &Grant{Fence: granted.Fence, AttemptNo: granted.AttemptNo, validUntil: validUntil(granted)}
	g.Journal = granted.Journal
	g.lost, g.end = context.WithCancelCause(context.WithoutCancel(ctx))
	g.expiry = time.AfterFunc(time.Until(g.validUntil), func() { g.end(ErrLeaseLost) })
	renewal, stop := context.WithCancel(context.Background())
	l := &lease{grant: g, claim: c, granted: granted, stopRenewal: stop}
	go l.renew(renewal)
	return l
}

func (l *lease) renew(ctx context.Context) {
	length := fmt.Sprintf("%dms", l.granted.LeaseMs)
	request := l.claim.proof(l.granted).With(object{"lease": length}).Encode()
	for until := validUntil(l.granted); ; {
		interval := max(time.Until(until)/3, 100*time.Millisecond)
		if !sleep(ctx, interval) {
			return
		}
		// The short timeout leaves time to try another endpoint.
		renewed, err := l.claim.call(ctx, "/renew", request, max(interval, time.Second))
		if err == nil {
			until = validUntil(renewed)
			l.grant.extend(until)
		} else if details(err).Kind != ErrUnavailable {
			l.close()
		}
	}
}

func (l *lease) close() {
	l.stopRenewal()
	l.grant.end(ErrLeaseLost)
	l.grant.expiry.Stop()
}

func (l *lease) report(path string, outcome object) (decision, error) {
	request := l.claim.proof(l.granted).With(outcome)
	if l.marker != "" && l.granted.Journal != "" {
		request["journal"] = l.marker
	}
	return l.claim.call(context.Background(), path, request.Encode(), l.claim.timeout)
}

// finishAttempt ends a worker's attempt, if it began one. An error means an unknown outcome.
func (l *lease) finishAttempt(status int) (err error) {
	l.marker, err = l.grant.slot.Finish(status)
	return err
}

func (l *lease) reportUnknown() {
	l.close()
	_ = l.finishAttempt(http.StatusInternalServerError)
	if _, err := l.report("/unknown", nil); err != nil && details(err).Kind != ErrLeaseLost {
		l.claim.log.Warn("oncegate: an unknown outcome was not reported", "error", err)
	}
}

// abandon starts to release a grant that has had no effect.
func (l *lease) abandon() {
	l.close()
	l.claim.recovery.add(l.claim.key(), 0, func(ctx context.Context) error {
		return l.claim.release(ctx, l.granted)
	})
}

// release abandons the grant and waits until the key is free.
func (l *lease) release() {
	l.abandon()
	ctx, cancel := context.WithTimeout(context.Background(), l.claim.timeout)
	defer cancel()
	if err := l.claim.recovery.wait(ctx, l.claim.key()); err != nil {
		l.claim.log.Warn("oncegate: the release continues in the background", "error", err)
	}
}
