// Package oncegin connects oncegate's journal and middleware to gin.
package oncegin

import (
	"context"
	"errors"
	"net/http"
	"syscall"

	"github.com/gin-gonic/gin"

	"oncegate"
)

// Begin begins the request's attempt, which the handlers get from [oncegate.CurrentAttempt]. Put it
// after authentication and gin.Recovery, inside [oncegate.Journal.Handler] or Journal.Routes.
func Begin(journal *oncegate.Journal) gin.HandlerFunc {
	return func(c *gin.Context) {
		if _, err := journal.Begin(c.Request.Context()); err != nil {
			_ = c.AbortWithError(http.StatusServiceUnavailable, err)
			return
		}
		observeNext(c)
	}
}

// observeNext runs the rest of the chain, and reports an error that no handler has responded to.
func observeNext(c *gin.Context) {
	earlier := len(c.Errors)
	_ = oncegate.Observe(c.Request.Context(), func() error {
		c.Next()
		if len(c.Errors) > earlier && hidesPanic(c) {
			panic(c.Errors.Last().Err)
		}
		hasResponded := c.Writer.Written() || c.Writer.Status() != http.StatusOK && !c.IsAborted()
		if len(c.Errors) == earlier || hasResponded {
			return nil
		}
		return c.Errors.Last().Err
	})
}

// hidesPanic reports whether an inner gin.Recovery has cut a response short, because it
// took a panic for a lost connection.
func hidesPanic(c *gin.Context) bool {
	err := c.Errors.Last()
	isReset := errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) ||
		errors.Is(err, http.ErrAbortHandler)
	isSuccess := c.Writer.Written() && c.Writer.Status() < http.StatusBadRequest
	return isReset && isSuccess && c.IsAborted()
}

// Middleware is an [oncegate.Middleware], with or without a journal.
type Middleware interface {
	Handler(next http.Handler) http.Handler
}

type contextKey struct{}

// Context returns gin's context of a request, for the function [oncegate.Middleware.Caller].
func Context(r *http.Request) *gin.Context {
	c, _ := r.Context().Value(contextKey{}).(*gin.Context)
	return c
}

// Protect runs the rest of the chain once for each idempotency key. Put it after authentication and
// gin.Recovery, and before any middleware that turns c.Errors into responses.
func Protect(middleware Middleware) gin.HandlerFunc {
	protected := middleware.Handler(restOfChain{})
	return func(c *gin.Context) {
		request := c.Request
		defer func() { c.Request = request }()
		ctx := context.WithValue(request.Context(), contextKey{}, c)
		protected.ServeHTTP(c.Writer, request.WithContext(ctx))
		c.Abort() // After a replay, gin would otherwise run the handler.
	}
}

type restOfChain struct{}

// AbortsGinChain tells the middleware that it need not stop the chain after a replay.
func (restOfChain) AbortsGinChain() {}

func (restOfChain) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c := Context(r)
	c.Request = r
	outer := c.Writer
	if _, isUnprotected := w.(gin.ResponseWriter); isUnprotected {
		observeNext(c)
		return
	}

	own := &writer{ResponseWriter: outer, target: w, status: outer.Status(), size: unwritten}
	c.Writer = own
	defer func() { c.Writer = outer }()
	observeNext(c)

	// Handlers that give up at their deadline often return in silence, which is then no success.
	if own.hasStatus || r.Context().Err() == nil && !outer.Written() {
		c.Writer.WriteHeaderNow()
	}
}
