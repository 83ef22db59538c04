package oncegate

// Whether a response says what its handler did. Frameworks also respond for handlers that failed.

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
)

// Observe is for a framework's adapter, and calls its handler. After a panic, the outcome is
// unknown whatever the framework sends. After an error, it is unknown unless that is a 4xx.
func Observe(ctx context.Context, handle func() error) error {
	var states []*handlerState
	if slot := valueIn[*attemptSlot](ctx, slotKey{}); slot != nil {
		states = append(states, &slot.handler)
	}
	if running := executionFrom(ctx); running != nil {
		states = append(states, &running.handler)
	}

	err := errPanicked
	defer func() {
		for _, state := range states {
			state.observe(err)
		}
	}()
	err = handle()
	return err
}

var errPanicked error = panicked{errors.New("the handler panicked")}

// handlerState is what [Observe] has seen of a handler.
type handlerState struct {
	isObserved  atomic.Bool
	hasPanicked atomic.Bool
	returned    atomic.Pointer[error]
}

func (h *handlerState) observe(err error) {
	h.isObserved.Store(true)
	if errors.Is(err, errPanicked) {
		h.hasPanicked.Store(true)
	} else if err != nil {
		h.returned.Store(&err)
	}
}

// failure returns the reason why a response that begins with this stack leaves the outcome unknown.
func (h *handlerState) failure(status int, stack callStack) error {
	if h.hasPanicked.Load() || stack.isPanicking() {
		return errPanicked
	}
	isRejection := status >= http.StatusBadRequest && status < http.StatusInternalServerError
	if err := h.returned.Load(); err != nil && !isRejection {
		return *err
	}
	return nil
}

const hiddenPanicAdvice = "gin has sent an empty 200, as it also does after some panics; " +
	"use oncegin.Begin or oncegin.Protect, which can tell the difference"

// mayHidePanic reports whether gin is responding for handlers that wrote nothing. They may have
// succeeded, or gin.Recovery may have taken their panic for a lost connection.
func (h *handlerState) mayHidePanic(status int, stack callStack) bool {
	return status == http.StatusOK && !h.isObserved.Load() &&
		stack.innermost(ginChainFrame, ginEngineFrame) == ginEngineFrame
}
