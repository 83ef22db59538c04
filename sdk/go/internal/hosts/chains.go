package hosts

// A generic adapter in a chain of gin or echo breaks the rules of net/http: its handlers may write
// past our writer, and the framework responds to their errors after our handler has returned.

import (
	"context"
	"errors"
	"log/slog"
	"net/http"

	"oncegate/internal/core"
)

// Layer is one of our handlers, which may call next.
type Layer = func(w http.ResponseWriter, r *http.Request, next http.Handler)

const (
	chainAdvice = "use oncegin or onceecho, or gin.WrapH or echo.WrapHandler for a net/http handler"
	ginRefusal  = "oncegate: an adapter that calls c.Next hides gin's responses; " + chainAdvice

	errSilentChain core.Doubt = "a handler inside gin or echo has written nothing, and may have " +
		"failed, so its outcome is unknown; " + chainAdvice
)

var errBypassed = errors.New("a gin handler has responded past the middleware, so its outcome " +
	"is unknown; " + chainAdvice)

// GuardChains is called as a layer is mounted. The usual adapter for gin mounts one inside each
// request and ignores its writer, so no outcome could be known.
func GuardChains(log *slog.Logger, serve Layer) Layer {
	isInAdapter := !endsGinChain(CurrentStack())
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		own, isOfGin := w.(GinWriter)
		switch {
		case isOfGin && isInAdapter && asksForProtection(r):
			log.Error(ginRefusal)
			w.WriteHeader(http.StatusInternalServerError)
			abortGinChain(w)
		case isOfGin && !endsGinChain(CurrentStack()):
			serveInGinChain(log, serve, own, r, next)
		case mayContinueEchoChain(w):
			serve(w, r, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				next.ServeHTTP(w, r)
				doubtSilence(r.Context(), true)
			}))
		default:
			serve(w, r, next)
		}
	}
}

func asksForProtection(r *http.Request) bool {
	isKeyed := r.Header["Idempotency-Key"] != nil || r.Header[core.JournalHeader] != nil
	return isKeyed && (r.Method == http.MethodPost || r.Method == http.MethodPatch)
}

// serveInGinChain serves a plain handler, or an adapter that looks like one until it has run.
func serveInGinChain(
	log *slog.Logger, serve Layer, w GinWriter, r *http.Request, next http.Handler,
) {
	outer := core.ProtectionIn(r.Context())
	status := w.Status()
	hasContinued := false
	serve(w, r, http.HandlerFunc(func(inner http.ResponseWriter, r *http.Request) {
		hasContinued = true
		next.ServeHTTP(inner, r)
		doubtSilence(r.Context(), false)

		// The middleware withholds a response until its outcome is reported.
		running := core.ProtectionIn(r.Context())
		if running != outer && (w.Written() || w.Status() != status) {
			running.Handler().Returned.Store(&errBypassed)
			core.WarnOnce(log, errBypassed.Error())
		}
	}))
	if !hasContinued {
		abortGinChain(w)
	}
}

// abortGinChain sends the response. Only a panic then keeps gin from running the next handler.
func abortGinChain(w http.ResponseWriter) {
	_ = http.NewResponseController(w).Flush()
	panic(http.ErrAbortHandler)
}

// doubtSilence follows a handler, and affects only a response that has yet to begin.
func doubtSilence(request context.Context, trustsAdapters bool) {
	var doubt error = errSilentChain
	for _, state := range core.HandlerStates(request) {
		if !trustsAdapters || !state.IsObserved.Load() {
			state.Returned.CompareAndSwap(nil, &doubt)
		}
	}
}
