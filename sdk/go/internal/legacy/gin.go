package legacy

// Our handlers inside a gin chain, behind an adapter that calls c.Next.

import (
	"context"
	"log/slog"
	"net/http"
	"reflect"

	"oncegate/internal/core"
	"oncegate/internal/hosts"
)

const ginAdvice = "in a gin chain, use oncegin in place of an adapter that calls c.Next, " +
	"or gin.WrapH for a net/http handler"

const wrappedWriterAdvice = "a middleware has replaced gin's writer, so a response can be stored " +
	"and replayed without its body; use oncegin in place of an adapter that calls c.Next"

// ServeInGinChain corrects an adapter that ignores our writer, and that does not call c.Abort.
func ServeInGinChain(
	log *slog.Logger, serve Layer, w http.ResponseWriter, r *http.Request, next http.Handler,
) {
	outer, _ := r.Context().Value(hosts.GinChainKey{}).(*ginChain)
	if outer != nil && outer.inner == w {
		outer.run(serve, w, r, next) // One adapter holds both the middleware and the journal.
		return
	}
	if !hosts.IsInGinChain(w) {
		serve(w, r, next)
		return
	}

	core.WarnOnce(log, ginAdvice)
	own := w.(hosts.GinWriter)
	chain := splitGinWriter(log, own)
	defer chain.restore()
	if outer != nil {
		chain.context = outer.context // The writer may be a copy, which lies in no context.
	} else {
		chain.context = ginContextOf(own, r)
	}
	linked := r.WithContext(context.WithValue(r.Context(), hosts.GinChainKey{}, chain))
	defer core.RemoveUploads(r, linked)
	chain.run(serve, chain.downstream, linked, next)
}

// ginChain is one request's passage through an adapter. The handlers write to own, which leads
// through inner and downstream to the client.
type ginChain struct {
	own, downstream hosts.GinWriter
	inner           http.ResponseWriter
	// target is the field that leads own onwards. It is absent if a middleware has wrapped own.
	target  reflect.Value
	context *hosts.GinContext
	isLate  bool
}

func splitGinWriter(log *slog.Logger, own hosts.GinWriter) *ginChain {
	original := reflect.Indirect(reflect.ValueOf(own))
	target := hosts.EmbeddedWriter(original)
	if original.Type().PkgPath() != hosts.GinPackage || !target.CanSet() {
		core.WarnOnce(log, wrappedWriterAdvice)
		return &ginChain{own: own, downstream: own}
	}
	copied := reflect.New(original.Type())
	copied.Elem().Set(original)
	return &ginChain{own: own, downstream: copied.Interface().(hosts.GinWriter), target: target}
}

// restore leads gin's writer straight to the client again, unless the response is still to come.
func (c *ginChain) restore() {
	if c.target.IsValid() && !c.isLate {
		reflect.ValueOf(c.own).Elem().Set(reflect.ValueOf(c.downstream).Elem())
	}
}

func (c *ginChain) run(serve Layer, w http.ResponseWriter, r *http.Request, next http.Handler) {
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
	c.context.Watch(r.Context(), func() { next.ServeHTTP(inner, r) })

	late, isOurs := asLateWriter(inner)
	switch {
	case c.own.Written():
	case c.own.Status() != http.StatusOK:
		inner.WriteHeader(c.own.Status()) // gin holds back the status of c.Status.
	case !isOurs || late.hasResponded():
	case c.target.IsValid() && hosts.CurrentStack().Has(hosts.GinEngineFrame):
		// An outer middleware may still respond. Otherwise gin does, when the chain has ended.
		c.isLate = true
		late.expectLateResponse(nil)
	default:
		_ = core.Observe(r.Context(), c.context.ExplainSilence)
	}
}

// ginContextOf finds a context from inside its chain. gin's writer exists only as the first field
// of a context, so they have one address. The server's engine supplies the type to confirm that.
func ginContextOf(own hosts.GinWriter, r *http.Request) *hosts.GinContext {
	server, isServed := r.Context().Value(http.ServerContextKey).(*http.Server)
	if !isServed {
		return nil
	}
	engine, isEngine := hosts.AsGinEngine(server.Handler)
	if !isEngine {
		return nil
	}
	contextType := engine.MethodByName("HandleContext").Type().In(0).Elem()

	writer := reflect.ValueOf(own)
	for writer.Type() != reflect.PointerTo(contextType.Field(0).Type) {
		wrapped := hosts.EmbeddedWriter(reflect.Indirect(writer))
		if wrapped.Kind() != reflect.Interface || wrapped.IsNil() {
			return nil
		}
		writer = wrapped.Elem()
	}
	return hosts.GinContextAt(reflect.NewAt(contextType, writer.UnsafePointer()))
}
