package oncegate

// gin sends the same empty 200 for a handler that has succeeded in silence, for an error that no
// middleware has handled, and for a panic that gin.Recovery takes for a lost connection. Only
// c.Errors tells them apart. This module cannot import gin, so it reads that field by reflection.

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"reflect"
	"sync"
	"syscall"
)

var errUnexplainedSilence = errors.New("gin has sent an empty 200, as it also does after some " +
	"panics; to tell them apart, use oncegin, or wrap the gin.Engine itself")

// ginContext is a request's *gin.Context. It is nil if that is out of reach.
type ginContext struct {
	pointer reflect.Value
	// earlier counts the errors that precede our handler.
	earlier int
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
	if list := c.field("Errors"); list.Len() > c.earlier {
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
	return isReset && c.field("Writer").Interface().(ginWriter).Status() < http.StatusBadRequest
}

// watch runs gin's handlers, and lets the request's writers consult this context.
func (c *ginContext) watch(ctx context.Context, handle func()) {
	for _, state := range handlerStates(ctx) {
		state.gin.CompareAndSwap(nil, c)
	}
	handle()
	if c.hidesPanic() {
		_ = Observe(ctx, func() error { return errPanicked })
	}
}

// asGinEngine returns the handler's value, and whether it is a *gin.Engine.
func asGinEngine(handler http.Handler) (reflect.Value, bool) {
	engine := reflect.ValueOf(handler)
	return engine, engine.Kind() == reflect.Pointer && engine.Type().Elem().PkgPath() == ginPackage
}

func embeddedWriter(writer reflect.Value) reflect.Value {
	if writer.Kind() != reflect.Struct {
		return reflect.Value{}
	}
	return writer.FieldByName("ResponseWriter")
}

// ginContextOf finds a context from inside its chain. gin's writer exists only as the first field
// of a context, so they have one address. The server's engine supplies the type to confirm that.
func ginContextOf(own ginWriter, r *http.Request) *ginContext {
	server, isServed := r.Context().Value(http.ServerContextKey).(*http.Server)
	if !isServed {
		return nil
	}
	engine, isEngine := asGinEngine(server.Handler)
	if !isEngine {
		return nil
	}
	contextType := engine.MethodByName("HandleContext").Type().In(0).Elem()

	writer := reflect.ValueOf(own)
	for writer.Type() != reflect.PointerTo(contextType.Field(0).Type) {
		wrapped := embeddedWriter(reflect.Indirect(writer))
		if wrapped.Kind() != reflect.Interface || wrapped.IsNil() {
			return nil
		}
		writer = wrapped.Elem()
	}
	c := &ginContext{pointer: reflect.NewAt(contextType, writer.UnsafePointer())}
	c.earlier = c.field("Errors").Len()
	return c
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

// watchGinEngine finds contexts from outside an engine. It returns any other handler unchanged.
func watchGinEngine(next http.Handler) http.Handler {
	engine, isEngine := asGinEngine(next)
	if !isEngine {
		return next
	}
	once, _ := entrances.LoadOrStore(next, new(sync.Once))
	once.(*sync.Once).Do(func() { addEntrance(engine) })

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if executionFrom(r.Context()) != nil || r.Header[journalHeader] != nil {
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
			http.NotFound(c.field("Writer").Interface().(ginWriter), sent)
			return nil
		}
		c.field("Request").Set(reflect.ValueOf(r))
		c.watch(r.Context(), func() {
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
