package legacy

// echo.WrapMiddleware hides a handler's error, and echo responds to it only after our handler has
// returned. A handler that has succeeded in silence looks the same until the request is over.

import (
	"context"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"oncegate/internal/core"
	"oncegate/internal/hosts"
)

// InEchoChain corrects echo.WrapMiddleware.
func InEchoChain(log *slog.Logger, serve Layer) Layer {
	core.WarnOnce(log, "use onceecho, or wrap the whole server, in place of echo.WrapMiddleware")
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		request := r.Context()
		serve(w, r, http.HandlerFunc(func(inner http.ResponseWriter, r *http.Request) {
			next.ServeHTTP(inner, r)
			if late, isOurs := asLateWriter(inner); isOurs && !late.hasResponded() {
				late.expectLateResponse(watchSilence(log, request, inner))
			}
		}))
	}
}

const unknownAdapter = "this version of echo, or an adapter of your own, does not " +
	"show whether a handler that wrote nothing has failed; use onceecho, or wrap the whole server"

// MaybeInEchoChain corrects what may be such an adapter. The handler may also be a plain one, so
// only an empty response that no inner adapter explains causes a warning.
func MaybeInEchoChain(log *slog.Logger, serve Layer) Layer {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		request := r.Context()
		serve(w, r, http.HandlerFunc(func(inner http.ResponseWriter, r *http.Request) {
			next.ServeHTTP(inner, r)
			late, isOurs := asLateWriter(inner)
			if !isOurs || late.hasResponded() || isObserved(r.Context()) {
				return
			}

			core.WarnOnce(log, unknownAdapter)
			late.expectLateResponse(watchSilence(log, request, inner))
		}))
	}
}

const earlyAdapter = "a handler inside echo wrote nothing, which counts as a success even if " +
	"an adapter of your own has hidden its error; use onceecho or echo.WrapHandler, or wrap " +
	"the whole server"

// BuiltBeforeEchoChain serves echo's requests for a handler that was built outside them, with this
// stack. Unless echo.WrapMiddleware built it, it only warns: a route that calls a plain handler
// looks the same, and a wait could lose the outcome of that correct program.
func BuiltBeforeEchoChain(log *slog.Logger, serve Layer, builder hosts.CallStack) Layer {
	if builder.HasWrapMiddleware() {
		return MaybeInEchoChain(log, serve)
	}
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		serve(w, r, http.HandlerFunc(func(inner http.ResponseWriter, r *http.Request) {
			next.ServeHTTP(inner, r)
			late, isOurs := asLateWriter(inner)
			if isOurs && !late.hasResponded() && !isObserved(r.Context()) {
				core.WarnOnce(log, earlyAdapter)
			}
		}))
	}
}

// isObserved reports whether an inner adapter, such as onceecho, has seen how the handler ended.
func isObserved(request context.Context) bool {
	return slices.ContainsFunc(core.HandlerStates(request), func(handler *core.HandlerState) bool {
		return handler.IsObserved.Load()
	})
}

// silence shows whether a request has ended with the server's implicit 200.
type silence struct {
	request context.Context
	// hasReturned is nil if the server has no such flag, as in HTTP/2.
	hasReturned *atomic.Bool
	isBroken    atomic.Bool
}

// watchSilence returns nil if nothing could prove that.
func watchSilence(log *slog.Logger, request context.Context, ours http.ResponseWriter) *silence {
	var outermost hosts.EchoResponse
	root := ours
	for {
		if response, isOfEcho := root.(hosts.EchoResponse); isOfEcho {
			outermost = response
		}
		wrapper, isWrapper := root.(interface{ Unwrap() http.ResponseWriter })
		if !isWrapper {
			break
		}
		root = wrapper.Unwrap()
	}
	if outermost == nil {
		return nil
	}

	// A middleware such as Gzip puts an outer writer back, so an error's response may bypass ours.
	watched := &silence{request: request, hasReturned: returnFlagOf(root)}
	outermost.Before(func() {
		watched.isBroken.Store(true)
		status := reflect.Indirect(reflect.ValueOf(outermost)).FieldByName("Status")
		if marking, isOfJournal := ours.(*core.MarkingWriter); isOfJournal && status.CanInt() {
			marking.Mark(int(status.Int()))
		}
	})
	if watched.hasReturned == nil && isOfHTTP1(root) {
		core.WarnOnce(log, "this version of Go does not show when a handler has returned, so "+
			"an empty response behind echo.WrapMiddleware has an unknown outcome; use onceecho")
		return nil
	}
	return watched
}

var returnFlag = "handlerDone"

// isOfHTTP1 needs no private name: net/http documents that its other writers cannot be hijacked.
func isOfHTTP1(w http.ResponseWriter) bool {
	if _, canHijack := w.(http.Hijacker); !canHijack {
		return false
	}
	kind := reflect.TypeOf(w)
	if kind.Kind() == reflect.Pointer {
		kind = kind.Elem()
	}
	return strings.HasPrefix(kind.PkgPath(), "net/http")
}

// returnFlagOf finds the flag that the HTTP/1 server sets when its handler has returned, or nil.
// The flag is private, but no public sign proves as much: after a panic in echo's error handler,
// the server also ends the request's context and closes its body.
func returnFlagOf(w http.ResponseWriter) *atomic.Bool {
	writer := reflect.Indirect(reflect.ValueOf(w))
	if !isOfHTTP1(w) || writer.Kind() != reflect.Struct {
		return nil
	}
	flag := writer.FieldByName(returnFlag)
	if !flag.CanAddr() || flag.Type() != reflect.TypeFor[atomic.Bool]() {
		return nil
	}
	return (*atomic.Bool)(flag.Addr().UnsafePointer())
}

// isOver reports whether the request has ended. Its context also ends if the client leaves, so
// without the flag, echo's error handler gets another second.
func (s *silence) isOver(pause time.Duration) bool {
	if s.hasReturned != nil {
		return s.hasReturned.Load()
	}
	return s.request.Err() != nil && pause >= time.Second
}

// whenProven calls conclude on another goroutine, if the request ends without a response.
func (s *silence) whenProven(conclude func()) {
	go func() {
		for pause := time.Millisecond; pause < lateResponsePeriod; pause *= 2 {
			time.Sleep(pause)
			// In this order, a response just before the return cannot be missed.
			hasReturned := s.isOver(pause)
			if s.isBroken.Load() {
				return
			}
			if hasReturned {
				conclude()
				return
			}
		}
	}()
}
