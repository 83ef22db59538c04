package oncegate

import (
	"log/slog"
	"net/http"

	"oncegate/internal/core"
	"oncegate/internal/hosts"
	"oncegate/internal/legacy"
)

// mount returns the layer as a handler. Programs that predate oncegin and onceecho put it into
// their framework's chain with a generic adapter, and only those need a correction.
func mount(log *slog.Logger, serve legacy.Layer, next http.Handler) http.Handler {
	_, isAdapted := next.(hosts.GinAdapter)
	_, isOfOnceecho := next.(hosts.EchoAdapter)
	stack := hosts.CurrentStack()
	inEcho := core.No
	if !isAdapted && !isOfOnceecho {
		inEcho = stack.InEchoAdapter()
	}
	var builtEarly legacy.Layer
	switch {
	case inEcho == core.Yes:
		serve = legacy.InEchoChain(log, serve)
	case inEcho == core.Unknown:
		serve = legacy.MaybeInEchoChain(log, serve)
	case !isAdapted && !isOfOnceecho:
		builtEarly = legacy.BuiltBeforeEchoChain(log, serve, stack)
	}
	next = hosts.WatchGinEngine(next)

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !isAdapted && inEcho != core.Yes && hosts.MayBeInGinChain(w, r):
			legacy.ServeInGinChain(log, serve, w, r, next)
		case builtEarly != nil && hosts.MayContinueEchoChain(w):
			builtEarly(w, r, next)
		default:
			serve(w, r, next)
		}
	})
}
