// Package onceecho connects oncegate's journal and middleware to echo 5.
package onceecho

import (
	"context"
	"errors"
	"net/http"

	"github.com/labstack/echo/v5"
	echomiddleware "github.com/labstack/echo/v5/middleware"

	"oncegate"
)

// Begin begins the request's attempt, which the handler gets from [oncegate.CurrentAttempt]. Put it
// after authentication and Recover, inside [oncegate.Journal.Handler] or Journal.Routes.
func Begin(journal *oncegate.Journal) echo.MiddlewareFunc {
	return func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c *echo.Context) error {
			if _, err := journal.Begin(c.Request().Context()); err != nil {
				return echo.ErrServiceUnavailable.Wrap(err)
			}
			return observe(c, next)
		}
	}
}

func observe(c *echo.Context, next echo.HandlerFunc) error {
	ctx := c.Request().Context()
	return oncegate.Observe(ctx, func() error {
		err := next(c)
		// An inner Recover turns a panic into an error, which an error handler could map to a 4xx.
		if errors.As(err, new(*echomiddleware.PanicStackError)) && isGuarded(c.Request()) {
			panic(err)
		}
		return err
	})
}

// isGuarded reports whether oncegate watches the request, and so recovers from its panics.
func isGuarded(r *http.Request) bool {
	return oncegate.GrantFrom(r.Context()) != nil || r.Header.Get("Idempotency-Journal") != ""
}

// Middleware is an [oncegate.Middleware], with or without a journal.
type Middleware interface {
	Handler(next http.Handler) http.Handler
}

// exchange carries a request of echo through the net/http middleware.
type exchange struct {
	c    *echo.Context
	next echo.HandlerFunc
	err  error
}

type exchangeKey struct{}

// Context returns echo's context of a request, for the function [oncegate.Middleware.Caller].
func Context(r *http.Request) *echo.Context {
	if current, isFound := r.Context().Value(exchangeKey{}).(*exchange); isFound {
		return current.c
	}
	return nil
}

// Protect runs the handler once for each idempotency key. Put it after authentication and Recover.
// It calls the HTTPErrorHandler itself, so that the response to an error is stored too.
func Protect(middleware Middleware) echo.MiddlewareFunc {
	protected := middleware.Handler(restOfChain{})
	return func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c *echo.Context) error {
			request := c.Request()
			defer c.SetRequest(request)
			current := &exchange{c: c, next: next}
			ctx := context.WithValue(request.Context(), exchangeKey{}, current)
			protected.ServeHTTP(c.Response(), request.WithContext(ctx))
			return current.err
		}
	}
}

// restOfChain is the protected handler, which runs echo's remaining ones.
type restOfChain struct{}

func (restOfChain) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	current := r.Context().Value(exchangeKey{}).(*exchange)
	c := current.c
	c.SetRequest(r)
	if !isGuarded(r) {
		current.err = current.next(c)
		return
	}

	defer c.SetResponse(c.Response())
	c.SetResponse(echo.NewResponse(w, c.Logger()))
	if err := observe(c, current.next); err != nil {
		c.Echo().HTTPErrorHandler(c, err)
		if status := echo.StatusCode(err); status == 0 || status >= http.StatusInternalServerError {
			c.Logger().Error("oncegate: a protected handler has failed", "error", err)
		}
	}
}
