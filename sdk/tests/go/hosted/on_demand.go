//go:build on_demand

// The hosts that only scripts/hosts.sh compiles.

package main

import (
	"context"
	"io"
	"maps"
	"net/http"
	"time"

	"github.com/aws/aws-lambda-go/events"
	"github.com/awslabs/aws-lambda-go-api-proxy/httpadapter"
	"github.com/go-chi/chi/v5"
	chimiddleware "github.com/go-chi/chi/v5/middleware"
	"github.com/labstack/echo/v5"
	echomiddleware "github.com/labstack/echo/v5/middleware"

	"oncegate"
	"oncegate/onceecho"
)

func init() {
	hosts["chi-outside"] = func(protect oncegate.Middleware, limit time.Duration) http.Handler {
		return newChi(chimiddleware.Timeout(limit), protect.Handler)
	}
	hosts["chi-inside"] = func(protect oncegate.Middleware, limit time.Duration) http.Handler {
		return newChi(protect.Handler, chimiddleware.Timeout(limit))
	}
	hosts["echo-outside"] = func(protect oncegate.Middleware, limit time.Duration) http.Handler {
		return newEcho(echomiddleware.ContextTimeout(limit), onceecho.Protect(protect))
	}
	hosts["echo-inside"] = func(protect oncegate.Middleware, limit time.Duration) http.Handler {
		return newEcho(onceecho.Protect(protect), echomiddleware.ContextTimeout(limit))
	}
	hosts["lambda"] = func(protect oncegate.Middleware, _ time.Duration) http.Handler {
		return apiGateway(httpadapter.New(protect.Handler(http.HandlerFunc(pay))))
	}
}

func newChi(middleware ...func(http.Handler) http.Handler) http.Handler {
	router := chi.NewRouter()
	router.With(middleware...).Post("/{operation}", pay)
	return router
}

func newEcho(middleware ...echo.MiddlewareFunc) http.Handler {
	router := echo.New()
	router.POST("/:operation", func(c *echo.Context) error {
		receipt, err := charge(c.Request())
		if err != nil {
			return err
		}
		return c.JSONBlob(http.StatusCreated, receipt)
	}, middleware...)
	return router
}

// apiGateway turns each request into the event that AWS would pass to the function.
func apiGateway(function *httpadapter.HandlerAdapter) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		check(err)
		event := events.APIGatewayProxyRequest{
			HTTPMethod:        r.Method,
			Path:              r.URL.Path,
			MultiValueHeaders: r.Header,
			Body:              string(body),
			RequestContext:    events.APIGatewayProxyRequestContext{DomainName: r.Host},
		}
		response, err := function.ProxyWithContext(context.Background(), event)
		if err != nil {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		maps.Copy(w.Header(), response.MultiValueHeaders)
		w.WriteHeader(response.StatusCode)
		_, _ = io.WriteString(w, response.Body)
	}
}
