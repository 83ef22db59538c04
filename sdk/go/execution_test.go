package oncegate

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestOnlyAnInnerTimeoutHandlerMayLeaveTheHandlerRunning(t *testing.T) {
	request := httptest.NewRequest(http.MethodPost, "/orders", nil)
	release := make(chan struct{})
	defer close(release)
	blocked := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-release })
	inner := &execution{header: http.Header{}}
	http.TimeoutHandler(blocked, time.Millisecond, "").ServeHTTP(inner, request)
	if inner.status != http.StatusServiceUnavailable || !inner.mayBeRunning {
		t.Errorf("inside: status %d, mayBeRunning %t", inner.status, inner.mayBeRunning)
	}

	outer := &execution{header: http.Header{}}
	unavailable := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		outer.WriteHeader(http.StatusServiceUnavailable)
	})
	http.TimeoutHandler(unavailable, time.Minute, "").ServeHTTP(httptest.NewRecorder(), request)
	if outer.mayBeRunning {
		t.Error("outside: the handler's own 503 must release the key")
	}
}
