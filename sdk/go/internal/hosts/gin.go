package hosts

// gin sends the same empty 200 for a handler that has succeeded in silence, for an error that no
// middleware has handled, and for a panic that gin.Recovery takes for a lost connection. Only
// c.Errors tells them apart. This module cannot import gin, so it reads that field by reflection.

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"sync"
	"syscall"

	"oncegate/internal/core"
)

// The names of gin's package, and of the functions that run its handlers.
const (
	ginPackage     = "github.com/gin-gonic/gin"
	ginChainFrame  = ginPackage + ".(*Context).Next"
	ginEngineFrame = ginPackage + ".(*Engine).handleHTTPRequest"
	ginServerFrame = ginPackage + ".(*Engine).ServeHTTP"
)

const (
	errUnexplainedSilence core.Doubt = "gin has sent an empty 200, as it also does after some " +
		"panics, so the outcome is unknown; use oncegin, or wrap the gin.Engine itself"
	errUnknownGin core.Doubt = "this version of gin does not show whether a 200 is the " +
		"handler's own; use oncegin"
)

// GinWriter is the part of gin.ResponseWriter that net/http lacks.
type GinWriter interface {
	http.ResponseWriter
	Status() int
	Written() bool
	WriteHeaderNow()
}

// GinAdapter is the handler of oncegin, which needs no guard.
type GinAdapter interface{ AbortsGinChain() }

// endsGinChain reports whether the running gin handler is a wrapped one, which cannot call c.Next.
func endsGinChain(stack CallStack) bool {
	chain := slices.Index(stack, ginChainFrame)
	return chain < 0 || stack[:chain].hasClosureOf("WrapH") || stack[:chain].hasClosureOf("WrapF")
}

// isAfterGinChain reports whether gin is responding for handlers that have written nothing.
func (s CallStack) isAfterGinChain() bool {
	return s.innermost(ginChainFrame, ginEngineFrame) == ginEngineFrame
}

// lacksGinEngineFrame reports whether gin is running, but has renamed that private function.
func (s CallStack) lacksGinEngineFrame() bool {
	return s.Has(ginServerFrame) && !s.Has(ginEngineFrame)
}

// WasBypassed reports whether a gin handler or an outer middleware has responded past our writer.
func WasBypassed(w http.ResponseWriter) bool {
	own, isOfGin := w.(GinWriter)
	return isOfGin && own.Written()
}

// ginContext is a request's *gin.Context. It is nil if that is out of reach.
type ginContext struct{ pointer reflect.Value }

// ginContextIn may be used only while gin is writing, because it reuses its contexts.
func ginContextIn(h *core.HandlerState) *ginContext {
	c, _ := h.Framework.Load().(*ginContext)
	return c
}

func (c *ginContext) field(name string) reflect.Value { return c.pointer.Elem().FieldByName(name) }

// ginContextKey is gin.ContextKey, under which a context returns itself.
const ginContextKey = "_gin-gonic/gin/contextkey"

// ginRequestIn returns the request of the gin context from which ctx derives, or nil.
func ginRequestIn(ctx context.Context) *http.Request {
	c := ginContext{pointer: reflect.ValueOf(ctx.Value(ginContextKey))}
	if c.pointer.Kind() != reflect.Pointer || c.pointer.Type().Elem().PkgPath() != ginPackage {
		return nil
	}
	return c.field("Request").Interface().(*http.Request)
}

// explainSilence returns nil if handlers that have written nothing have succeeded.
func (c *ginContext) explainSilence() error {
	if c == nil {
		return errUnexplainedSilence
	}
	if list := c.field("Errors"); list.Len() > 0 {
		return list.Index(list.Len() - 1).Interface().(error)
	}
	return nil
}

// hidesPanic recognizes what gin.Recovery leaves behind when it does not respond.
func (c *ginContext) hidesPanic() bool {
	if c == nil || !c.pointer.Interface().(interface{ IsAborted() bool }).IsAborted() {
		return false
	}
	err := c.explainSilence()
	isReset := errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) ||
		errors.Is(err, http.ErrAbortHandler)
	return isReset && c.field("Writer").Interface().(GinWriter).Status() < http.StatusBadRequest
}

// Watch runs gin's handlers, and lets the request's writers consult this context.
func (c *ginContext) Watch(ctx context.Context, handle func()) {
	for _, state := range core.HandlerStates(ctx) {
		state.Framework.CompareAndSwap(nil, c)
	}
	handle()
	if c.hidesPanic() {
		_ = core.Observe(ctx, func() error { return core.ErrPanicked })
	}
}

// asGinEngine returns the handler's value, and whether it is a *gin.Engine.
func asGinEngine(handler http.Handler) (reflect.Value, bool) {
	engine := reflect.ValueOf(handler)
	return engine, engine.Kind() == reflect.Pointer && engine.Type().Elem().PkgPath() == ginPackage
}

// embeddedWriter returns the field through which a writer leads to another, if it has one.
func embeddedWriter(writer reflect.Value) reflect.Value {
	if writer.Kind() != reflect.Struct {
		return reflect.Value{}
	}
	return writer.FieldByName("ResponseWriter")
}

// An engine shows its contexts only to handlers, so it gets one route of ours as an entrance.
const (
	entranceMethod = "ONCEGATE"
	entrancePath   = "/.oncegate"
)

// entranceKey has the request that the entrance passes on. No client can set it.
type entranceKey struct{}

// entrances has a *sync.Once for each engine, because gin refuses a second route of one name.
var entrances sync.Map

// WatchGinEngine finds contexts from outside an engine. It returns any other handler unchanged.
func WatchGinEngine(next http.Handler) http.Handler {
	engine, isEngine := asGinEngine(next)
	if !isEngine {
		return next
	}
	once, _ := entrances.LoadOrStore(next, new(sync.Once))
	once.(*sync.Once).Do(func() { addEntrance(engine) })

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if core.ProtectionIn(r.Context()) != nil || r.Header[core.JournalHeader] != nil {
			r = r.WithContext(context.WithValue(r.Context(), entranceKey{}, r))
			r.Method = entranceMethod
			r.URL = &url.URL{Path: entrancePath}
		}
		next.ServeHTTP(w, r)
	})
}

func addEntrance(engine reflect.Value) {
	handleContext := engine.MethodByName("HandleContext")
	enter := reflect.MakeFunc(handleContext.Type(), func(in []reflect.Value) []reflect.Value {
		c := &ginContext{pointer: in[0]}
		sent := c.field("Request").Interface().(*http.Request)
		r, isOurs := sent.Context().Value(entranceKey{}).(*http.Request)
		if !isOurs {
			http.NotFound(c.field("Writer").Interface().(GinWriter), sent)
			return nil
		}
		c.field("Request").Set(reflect.ValueOf(r))
		c.Watch(r.Context(), func() {
			handleContext.Call(in)
			// HandleContext forgets an Abort, so hidesPanic must assume one. Older versions of
			// gin would also continue with the handlers of the request's own route.
			c.pointer.Interface().(interface{ Abort() }).Abort()
		})
		return nil
	})

	group := engine.MethodByName("Group").Call([]reflect.Value{reflect.ValueOf("/")})[0]
	group.Elem().FieldByName("Handlers").SetZero() // The engine's middleware must not run twice.
	route := []reflect.Value{reflect.ValueOf(entranceMethod), reflect.ValueOf(entrancePath), enter}
	group.MethodByName("Handle").Call(route)
}

const hiddenGinAdvice = "gin.Recovery can hide a panic from the middleware; " +
	"use oncegin, or wrap the gin.Engine itself"

// wholeGinWriter has every method of gin.ResponseWriter.
type wholeGinWriter interface {
	GinWriter
	http.Flusher
	http.Hijacker
	io.StringWriter
	CloseNotify() <-chan bool
	Pusher() http.Pusher
	Size() int
}

// statusWatcher stands in front of gin's own writer, which drops every status after the first. A
// later one, such as the 500 of gin.Recovery, may be the only sign that a handler has failed.
type statusWatcher struct {
	wholeGinWriter
	notify func(status int)
}

func (w *statusWatcher) WriteHeader(status int) {
	w.notify(status)
	w.wholeGinWriter.WriteHeader(status)
}

// Unwrap lets [http.ResponseController] set deadlines.
func (w *statusWatcher) Unwrap() http.ResponseWriter { return w.wholeGinWriter }

// watchStatuses passes on each status that the handlers set from now on. It leaves the writers of
// other middleware on top, because that may assert their types.
func (c *ginContext) watchStatuses(notify func(status int)) {
	place := c.field("Writer")
	for place.Kind() == reflect.Interface && place.CanSet() && !place.IsNil() {
		writer := reflect.Indirect(place.Elem())
		own, isWhole := place.Interface().(wholeGinWriter)
		if isWhole && writer.Type().PkgPath() == ginPackage {
			watcher := reflect.ValueOf(&statusWatcher{own, notify})
			if watcher.Type().AssignableTo(place.Type()) {
				place.Set(watcher)
			}
			return
		}
		place = embeddedWriter(writer)
	}
}

// WatchGinStatuses is called as a protected response begins, because only gin's own goroutine may
// change its context. It reports whether only a write can show a panic from now on.
func WatchGinStatuses(
	log *slog.Logger, h *core.HandlerState, stack CallStack, notify func(status int),
) (checksWrites bool) {
	if !stack.Has(ginEngineFrame) || stack.isAfterGinChain() {
		return false
	}
	if c := ginContextIn(h); c != nil {
		c.watchStatuses(notify)
	} else if stack.innermost(ginEngineFrame, protectedFrame) == ginEngineFrame {
		core.WarnOnce(log, hiddenGinAdvice)
		return true
	}
	return false
}
