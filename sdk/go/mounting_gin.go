package oncegate

// Our handlers inside a gin chain, behind an adapter that calls c.Next.

import (
	"context"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"strings"
)

const (
	ginPackage     = "github.com/gin-gonic/gin"
	ginChainFrame  = ginPackage + ".(*Context).Next"
	ginEngineFrame = ginPackage + ".(*Engine).handleHTTPRequest"

	ginAdvice = "in a gin chain, use oncegin in place of an adapter that calls c.Next, " +
		"or gin.WrapH for a net/http handler"
)

// ginWriter is the part of gin.ResponseWriter that net/http lacks.
type ginWriter interface {
	http.ResponseWriter
	Status() int
	Written() bool
	WriteHeaderNow()
}

// perhapsInGinChain corrects an adapter that ignores our writer, and that does not call c.Abort.
func perhapsInGinChain(log *slog.Logger, serve layer) layer {
	return func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		outer, _ := r.Context().Value(ginChainKey{}).(*ginChain)
		if outer != nil && outer.inner == w {
			outer.run(serve, w, r, next) // One adapter holds both the middleware and the journal.
			return
		}
		own, isOfGin := w.(ginWriter)
		if !isOfGin || endsGinChain(currentStack()) {
			serve(w, r, next)
			return
		}

		warnOnce(log, ginAdvice)
		chain := splitGinWriter(own)
		defer chain.restore()
		if outer != nil {
			chain.context = outer.context // The writer may be a copy, which lies in no context.
		} else {
			chain.context = ginContextOf(own, r)
		}
		linked := r.WithContext(context.WithValue(r.Context(), ginChainKey{}, chain))
		defer removeUploads(r, linked)
		chain.run(serve, chain.downstream, linked, next)
	}
}

// endsGinChain reports whether the running gin handler is a wrapped one, which cannot call c.Next.
func endsGinChain(stack callStack) bool {
	chain := slices.Index(stack, ginChainFrame)
	return chain < 0 || slices.ContainsFunc(stack[:chain], func(name string) bool {
		return strings.Contains(name, ".WrapH.") || strings.Contains(name, ".WrapF.")
	})
}

type ginChainKey struct{}

// ginChain is one request's passage through an adapter. The handlers write to own, which leads
// through inner and downstream to the client.
type ginChain struct {
	own, downstream ginWriter
	inner           http.ResponseWriter
	// target is the field that leads own onwards. It is absent if a middleware has wrapped own.
	target  reflect.Value
	context *ginContext
	isLate  bool
}

func splitGinWriter(own ginWriter) *ginChain {
	original := reflect.Indirect(reflect.ValueOf(own))
	target := embeddedWriter(original)
	if original.Type().PkgPath() != ginPackage || !target.CanSet() {
		return &ginChain{own: own, downstream: own}
	}
	copied := reflect.New(original.Type())
	copied.Elem().Set(original)
	return &ginChain{own: own, downstream: copied.Interface().(ginWriter), target: target}
}

// restore leads gin's writer straight to the client again, unless the response is still to come.
func (c *ginChain) restore() {
	if c.target.IsValid() && !c.isLate {
		reflect.ValueOf(c.own).Elem().Set(reflect.ValueOf(c.downstream).Elem())
	}
}

func (c *ginChain) run(serve layer, w http.ResponseWriter, r *http.Request, next http.Handler) {
	hasContinued := false
	serve(w, r, http.HandlerFunc(func(inner http.ResponseWriter, r *http.Request) {
		hasContinued = true
		c.proceed(inner, r, next)
	}))
	if !hasContinued {
		// The client has its response. Only a panic keeps gin from running the handler.
		_ = http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	}
}

func (c *ginChain) proceed(inner http.ResponseWriter, r *http.Request, next http.Handler) {
	if c.target.IsValid() {
		c.inner = inner
		c.target.Set(reflect.ValueOf(inner))
	}
	c.context.watch(r.Context(), func() { next.ServeHTTP(inner, r) })

	late, isOurs := inner.(lateWriter)
	switch {
	case c.own.Written():
	case c.own.Status() != http.StatusOK:
		inner.WriteHeader(c.own.Status()) // gin holds back the status of c.Status.
	case !isOurs || late.hasResponded():
	case c.target.IsValid() && currentStack().has(ginEngineFrame):
		// An outer middleware may still respond. Otherwise gin does, when the chain has ended.
		c.isLate = true
		late.expectLateResponse(nil)
	default:
		_ = Observe(r.Context(), c.context.explainSilence)
	}
}

// wasBypassed reports whether gin's handlers have responded past the writer that they were given.
func wasBypassed(w http.ResponseWriter) bool {
	own, isOfGin := w.(ginWriter)
	return isOfGin && own.Written()
}
