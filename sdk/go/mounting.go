package oncegate

// Programs that predate oncegin and onceecho put our net/http handlers into their framework's chain
// with its generic adapter. Those adapters break the rules of net/http, which mount corrects.

import (
	"log/slog"
	"net/http"
	"slices"
	"strings"
)

// layer is one of our handlers, which may call next.
type layer func(w http.ResponseWriter, r *http.Request, next http.Handler)

// ginAdapter is the handler of oncegin, which needs no correction.
type ginAdapter interface{ AbortsGinChain() }

// mount returns the layer as a handler. echo.WrapMiddleware calls it anew inside each request,
// which is how it is recognized.
func mount(log *slog.Logger, serve layer, next http.Handler) http.Handler {
	stack := currentStack()
	isInEcho := stack.has("github.com/labstack/echo/v4.(*Echo).ServeHTTP",
		"github.com/labstack/echo/v5.(*Echo).ServeHTTP")
	// Inlining changes the package in a closure's name, but keeps this part.
	isWrapped := func(name string) bool { return strings.Contains(name, ".WrapMiddleware.") }

	_, isAdapted := next.(ginAdapter)

	switch {
	case isAdapted:
	case isInEcho && slices.ContainsFunc(stack, isWrapped):
		warnOnce(log, "use onceecho, or wrap the whole server, in place of echo.WrapMiddleware")
		serve = inEchoChain(serve)
	default:
		serve = perhapsInGinChain(log, serve)
	}
	next = watchGinEngine(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serve(w, r, next) })
}
