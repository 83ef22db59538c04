package main

import (
	"context"
	"net/http"
	"time"

	"github.com/gin-contrib/timeout"
	"github.com/gin-gonic/gin"

	"oncegate"
	"oncegate/oncegin"
)

func init() {
	gin.SetMode(gin.ReleaseMode)
	hosts["gin-outside"] = func(protect oncegate.Middleware, limit time.Duration) http.Handler {
		return newGin(ginTimeout(limit), oncegin.Protect(protect), ginPay)
	}
	hosts["gin-wrapped"] = func(protect oncegate.Middleware, limit time.Duration) http.Handler {
		return newGin(ginTimeout(limit), gin.WrapH(protect.Handler(http.HandlerFunc(pay))))
	}
	hosts["gin-inside"] = func(protect oncegate.Middleware, limit time.Duration) http.Handler {
		return newGin(oncegin.Protect(protect), ginTimeout(limit), ginPay)
	}
	hosts["gin-deadline"] = func(protect oncegate.Middleware, limit time.Duration) http.Handler {
		return newGin(ginDeadline(limit), oncegin.Protect(protect), ginPay)
	}
}

func newGin(chain ...gin.HandlerFunc) *gin.Engine {
	router := gin.New()
	router.POST("/:operation", chain...)
	return router
}

// ginTimeout responds with 503, because its default of 408 leaves the outcome unknown.
func ginTimeout(limit time.Duration) gin.HandlerFunc {
	unavailable := func(c *gin.Context) {
		// The client gets the whole response while the handler still runs.
		c.Header("Content-Length", "0")
		c.Status(http.StatusServiceUnavailable)
		c.Writer.Flush()
	}
	return timeout.New(timeout.WithTimeout(limit), timeout.WithResponse(unavailable))
}

// ginDeadline is the layer that applications write themselves.
func ginDeadline(limit time.Duration) gin.HandlerFunc {
	return func(c *gin.Context) {
		ctx, cancel := context.WithTimeout(c.Request.Context(), limit)
		defer cancel()
		c.Request = c.Request.WithContext(ctx)
		c.Next()
	}
}

func ginPay(c *gin.Context) {
	if receipt, err := charge(c.Request); err == nil {
		c.Data(http.StatusCreated, "application/json", receipt)
	}
}
