package oncegate

// Programs that predate oncegin and onceecho put our net/http handlers into their framework's chain
// with its generic adapter. Those adapters break the rules of net/http, which this file corrects.

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	ginPackage     = "github.com/gin-gonic/gin"
	ginChainFrame  = ginPackage + ".(*Context).Next"
	ginEngineFrame = ginPackage + ".(*Engine).handleHTTPRequest"
	// lateResponsePeriod is how long echo's error handler may take to respond.
	lateResponsePeriod = 5 * time.Second
)

// ginWriter is the part of gin.ResponseWriter that net/http lacks.
type ginWriter interface {
	http.ResponseWriter
	Status() int
	Written() bool
	WriteHeaderNow()
}

// layer is one of our handlers, which may call next.
type layer func(w http.ResponseWriter, r *http.Request, next http.Handler)

// ginAdapter is the handler of oncegin, which needs no correction.
type ginAdapter interface{ AbortsGinChain() }

const ginAdvice = "in a gin chain, use oncegin in place of an adapter that calls c.Next, " +
	"or gin.WrapH for a net/http handler"

// mount returns the layer as a handler. Most generic adapters call it anew inside each request,
// which is how they are recognized.
func mount(log *slog.Logger, serve layer, next http.Handler) http.Handler {
	stack := currentStack()
	isInEcho := stack.has("github.com/labstack/echo/v4.(*Echo).ServeHTTP",
		"github.com/labstack/echo/v5.(*Echo).ServeHTTP")
	// Inlining changes the package in a closure's name, but keeps this part.
	isWrapped := func(name string) bool { return strings.Contains(name, ".WrapMiddleware.") }

	_, isAdapted := next.(ginAdapter)

	switch {
	case isAdapted:
	case stack.has(ginChainFrame):
		warnOnce(log, ginAdvice)
		serve = inGinChain(serve, true)
	case isInEcho && slices.ContainsFunc(stack, isWrapped):
		warnOnce(log, "use onceecho, or wrap the whole server, in place of echo.WrapMiddleware")
		serve = inEchoChain(serve)
	default:
		serve = perhapsInGinChain(log, serve)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serve(w, r, next) })
}

// perhapsInGinChain corrects an adapter that has built its handler once, before any request.
func perhapsInGinChain(log *slog.Logger, serve layer) layer {
	// The next handler may also be one of net/http, which means 200 if it writes nothing.
	corrected := inGinChain(serve, false)
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if _, isOfGin := w.(ginWriter); !isOfGin || endsGinChain(currentStack()) {
			serve(w, r, next)
			return
		}
		warnOnce(log, ginAdvice)
		corrected(w, r, next)
	}
}

// endsGinChain reports whether the running gin handler is a wrapped one, which cannot call c.Next.
func endsGinChain(stack callStack) bool {
	chain := slices.Index(stack, ginChainFrame)
	return chain < 0 || slices.ContainsFunc(stack[:chain], func(name string) bool {
		return strings.Contains(name, ".WrapH.") || strings.Contains(name, ".WrapF.")
	})
}

// inGinChain corrects an adapter that ignores our writer, and that does not call c.Abort.
func inGinChain(serve layer, mustRespond bool) layer {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		own, isOfGin := w.(ginWriter)
		if !isOfGin {
			serve(w, r, next)
			return
		}

		downstream, divert, undo := splitGinWriter(own)
		defer undo()
		hasContinued := false
		serve(downstream, r, http.HandlerFunc(func(inner http.ResponseWriter, r *http.Request) {
			hasContinued = true
			divert(inner)
			next.ServeHTTP(inner, r)
			if !own.Written() && own.Status() != http.StatusOK {
				inner.WriteHeader(own.Status()) // gin holds back the status of c.Status.
			}
			// The handler may have left an error in c.Errors, for an outer middleware.
			running := executionFrom(r.Context())
			if mustRespond && running != nil && running.status == 0 {
				running.handler.observe(errors.New("the handler has not responded"))
			}
		}))
		if !hasContinued {
			// The client has its response. Only a panic keeps gin from running the handler.
			_ = http.NewResponseController(downstream).Flush()
			panic(http.ErrAbortHandler)
		}
	}
}

// splitGinWriter returns a copy of gin's writer that leads to the client. The handlers hold the
// original, which divert points at another writer until undo is called. A writer that another
// middleware has wrapped is left alone.
func splitGinWriter(own ginWriter) (_ ginWriter, divert func(http.ResponseWriter), undo func()) {
	original := reflect.Indirect(reflect.ValueOf(own))
	var target reflect.Value
	if original.Type().PkgPath() == ginPackage && original.Kind() == reflect.Struct {
		target = original.FieldByName("ResponseWriter")
	}
	if !target.CanSet() {
		return own, func(http.ResponseWriter) {}, func() {}
	}

	copied := reflect.New(original.Type())
	copied.Elem().Set(original)
	divert = func(inner http.ResponseWriter) { target.Set(reflect.ValueOf(inner)) }
	undo = func() { original.Set(copied.Elem()) }
	return copied.Interface().(ginWriter), divert, undo
}

// wasBypassed reports whether gin's handlers have responded past the writer that they were given.
func wasBypassed(w http.ResponseWriter) bool {
	own, isOfGin := w.(ginWriter)
	return isOfGin && own.Written()
}

type lateKey struct{}

// inEchoChain corrects echo.WrapMiddleware, which hides a handler's error. echo writes the response
// for that error to our writer, but only after the layer has returned.
func inEchoChain(serve layer) layer {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		own := r.WithContext(context.WithValue(r.Context(), lateKey{}, true))
		defer removeUploads(r, own)
		serve(w, own, next)
	}
}

func mayRespondLate(ctx context.Context) bool { return ctx.Value(lateKey{}) != nil }

// lateResponse is an execution's wait for echo's error handler.
type lateResponse struct {
	once    sync.Once
	release func()
}

// awaitLateResponse keeps the grant after the handler has returned without a response.
func (e *execution) awaitLateResponse(release func()) {
	e.handler.observe(errors.New("the handler returned an error"))
	e.late = &lateResponse{release: release}
	time.AfterFunc(lateResponsePeriod, func() {
		e.late.once.Do(func() {
			defer release()
			_, err := e.lease.report("/complete", object{})
			const advice = "oncegate: a handler under echo.WrapMiddleware has not responded, " +
				"so its outcome is unknown; end it with c.NoContent"
			e.client.protocol.log.Error(advice, "error", err)
		})
	})
}

// finishIfLate completes the key with a late response, whose end nothing announces. echo writes a
// body in one piece, apart from the declaration of an XML document.
func (e *execution) finishIfLate() {
	if e.late == nil {
		return
	}
	content := strings.TrimSpace(string(e.body))
	if e.written.Get("Content-Type") != "" && (content == "" || strings.HasSuffix(content, "?>")) {
		return
	}
	e.late.once.Do(func() {
		defer e.late.release()
		if e.rest == nil {
			e.finish(true)
		}
	})
}
