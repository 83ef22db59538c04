package oncegate

import (
	"log/slog"
	"net/http"

	"oncegate/internal/hosts"
)

// mount returns the layer as a handler, which trusts only the responses that it can observe.
func mount(log *slog.Logger, serve hosts.Layer, next http.Handler) http.Handler {
	if _, isAdapted := next.(hosts.GinAdapter); !isAdapted {
		serve = hosts.GuardChains(log, serve)
	}
	next = hosts.WatchGinEngine(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serve(w, r, next) })
}
