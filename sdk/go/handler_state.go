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
	states := handlerStates(ctx)
	err := errPanicked
	defer func() {
		for _, state := range states {
			state.observe(err)
		}
	}()
	err = handle()
	return err
}

func handlerStates(ctx context.Context) (states []*handlerState) {
	if slot := valueIn[*attemptSlot](ctx, slotKey{}); slot != nil {
		states = append(states, &slot.handler)
	}
	if running := executionFrom(ctx); running != nil {
		states = append(states, &running.handler)
	}
	return states
}

var errPanicked error = panicked{errors.New("the handler panicked")}

// handlerState is what [Observe] has seen of a handler.
type handlerState struct {
	isObserved  atomic.Bool
	hasPanicked atomic.Bool
	returned    atomic.Pointer[error]
	// isLate is set if a protected handler has returned, and the framework may still respond.
	isLate atomic.Bool
	// gin may be read only while gin is writing, because it reuses its contexts.
	gin atomic.Pointer[ginContext]
}

func (h *handlerState) observe(err error) {
	h.isObserved.Store(true)
	if errors.Is(err, errPanicked) {
		h.hasPanicked.Store(true)
	} else if err != nil {
		h.returned.Store(&err)
	}
}

func (h *handlerState) hasReturnedError() bool {
	err := h.returned.Load()
	return err != nil && *err != errUnexplainedSilence
}

// failure returns the reason why a response that begins with this stack leaves the outcome unknown.
func (h *handlerState) failure(status int, stack callStack) error {
	if h.hasPanicked.Load() || stack.isPanicking() {
		return errPanicked
	}
	switch err := h.returned.Load(); {
	case status >= http.StatusBadRequest && status < http.StatusInternalServerError:
		return nil
	case err != nil:
		return *err
	case stack.has(ginEngineFrame) && h.gin.Load().hidesPanic():
		return errPanicked
	case stack.isAfterGinChain():
		return h.failureAfterGinChain(status)
	case h.isLate.Load():
		return errRespondedLate
	}
	return nil
}

func (h *handlerState) failureAfterGinChain(status int) error {
	switch {
	case status == http.StatusOK && !h.isObserved.Load():
		return h.gin.Load().explainSilence()
	case status != http.StatusOK && h.isLate.Load():
		return errRespondedLate
	}
	return nil
}
