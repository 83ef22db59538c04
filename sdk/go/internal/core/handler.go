package core

// Whether a response says what its handler did. Frameworks also respond for handlers that failed.

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
)

func Observe(ctx context.Context, handle func() error) error {
	states := HandlerStates(ctx)
	err := ErrPanicked
	defer func() {
		for _, state := range states {
			state.observe(err)
		}
	}()
	err = handle()
	return err
}

// Protection is a request that the idempotency middleware is executing under a grant.
type Protection interface {
	Handler() *HandlerState
	// Lease ends when the grant is lost.
	Lease() context.Context
}

type protectionKey struct{}

// WithProtection returns the context for the handler of a protected request.
func WithProtection(ctx context.Context, running Protection) context.Context {
	return context.WithValue(ctx, protectionKey{}, running)
}

// ProtectionIn returns nil unless the request is protected.
func ProtectionIn(ctx context.Context) Protection {
	return ValueIn[Protection](ctx, protectionKey{})
}

func leaseIn(ctx context.Context) context.Context {
	if running := ProtectionIn(ctx); running != nil {
		return running.Lease()
	}
	return nil
}

// HandlerStates returns those of the request's wrapper and of its middleware.
func HandlerStates(ctx context.Context) (states []*HandlerState) {
	if slot := ValueIn[*Slot](ctx, slotKey{}); slot != nil {
		states = append(states, &slot.handler)
	}
	if running := ProtectionIn(ctx); running != nil {
		states = append(states, running.Handler())
	}
	return states
}

// ErrPanicked is the failure of a handler that has not returned.
var ErrPanicked error = panicked{errors.New("the handler panicked")}

// Doubt is the reason why a host cannot tell whether a handler has failed.
type Doubt string

func (d Doubt) Error() string { return string(d) }

// HandlerState is what [Observe] has seen of a handler.
type HandlerState struct {
	IsObserved  atomic.Bool
	HasPanicked atomic.Bool
	Returned    atomic.Pointer[error]
	// Framework has what a host keeps about the request.
	Framework atomic.Value
}

func (h *HandlerState) observe(err error) {
	h.IsObserved.Store(true)
	if errors.Is(err, ErrPanicked) {
		h.HasPanicked.Store(true)
	} else if err != nil {
		h.Returned.Store(&err)
	}
}

// HasReturnedError is false if all that is known is a [Doubt].
func (h *HandlerState) HasReturnedError() bool {
	err := h.Returned.Load()
	if err == nil {
		return false
	}
	_, isDoubt := (*err).(Doubt)
	return !isDoubt
}

// HasFailed reports whether the response that is beginning leaves the key's outcome unknown.
func (h *HandlerState) HasFailed(log *slog.Logger, status int) bool {
	failed, _ := h.ask(log, status)
	return countsAsFailure(failed)
}

func (h *HandlerState) ask(log *slog.Logger, status int) (Answer, error) {
	failed, reason := host.Failed(h, status)
	if failed == Unknown {
		WarnOnce(log, reason.Error())
	}
	return failed, reason
}
