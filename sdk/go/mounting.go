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
	inEcho := core.No
	if !isAdapted {
		inEcho = hosts.CurrentStack().InEchoAdapter()
	}
	switch inEcho {
	case core.Yes:
		serve = legacy.InEchoChain(log, serve)
	case core.Unknown:
		serve = legacy.MaybeInEchoChain(log, serve)
	}
	next = hosts.WatchGinEngine(next)

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isAdapted || inEcho == core.Yes || !hosts.MayBeInGinChain(w, r) {
			serve(w, r, next)
		} else {
			legacy.ServeInGinChain(log, serve, w, r, next)
		}
	})
}
